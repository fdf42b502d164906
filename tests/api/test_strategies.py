"""Tests that the aggregator accepts every strategy and codec that the API admits."""

import math
import re
from typing import Any

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st
from pydantic.alias_generators import to_camel

from fedoperator.api.aggregation import INT8_BLOCKS, Compression
from fedoperator.api.codegen import crd
from fedoperator.api.field_docs import read_descriptions
from fedoperator.api.strategy import (
    COORDINATEWISE,
    LOWER_BOUNDS,
    NAMES,
    SUMMING,
    StrategySpec,
)
from fedtrain import contract, strategies
from fedtrain.files import codecs
from tests.support.api.strategy_specs import STRATEGIES, VALUES

EACH = pytest.mark.parametrize("name", NAMES)


def settings_of(strategy: strategies.Strategy) -> dict[str, Any]:
    """The name and all parameters of a strategy object of the aggregator."""
    slots = [n for kind in type(strategy).__mro__ for n in getattr(kind, "__slots__", ())]
    return {"name": strategy.name} | {
        name: getattr(strategy, name) for name in (*slots, *getattr(strategy, "__dict__", ()))
    }


@given(STRATEGIES)
def test_every_strategy_that_can_be_asked_for_is_there(document: dict[str, Any]) -> None:
    asked = StrategySpec.model_validate(document)
    there = strategies.create_strategy(asked.to_task())
    assert set(strategies.STRATEGIES) == set(NAMES)
    assert there.name == asked.name
    assert there.minimum == asked.minimum
    assert there.coordinatewise == (asked.name in COORDINATEWISE)


def test_sealed_updates_work_with_every_strategy_that_needs_only_their_mean() -> None:
    averaging, server_optimizers = ["FedAvg", "FedProx"], ["FedAvgM", "FedAdam", "FedYogi"]
    assert [*averaging, *server_optimizers, "FedAdagrad", "DiLoCo"] == SUMMING


@EACH
def test_the_aggregator_takes_every_value_that_the_api_admits(name: str) -> None:
    """The test tries the smallest and the largest value of each parameter."""
    properties = crd.spec_schema()["properties"]["strategy"]["properties"]
    for parameter in contract.STRATEGIES[name].defaults:
        schema = properties[to_camel(parameter)]
        least, most = schema["minimum"], schema["maximum"]
        if schema.get("exclusiveMinimum"):
            least = LOWER_BOUNDS.get(parameter, math.nextafter(least, math.inf))
        if schema.get("exclusiveMaximum"):
            most = math.nextafter(most, -math.inf)
        for value in (least, most):
            asked = StrategySpec.model_validate({"name": name, to_camel(parameter): value})
            assert strategies.create_strategy(asked.to_task()).name == name


@EACH
def test_the_defaults_are_those_of_the_aggregator(name: str) -> None:
    resolved = strategies.create_strategy(StrategySpec(name=name).to_task())
    assert settings_of(resolved) == settings_of(strategies.create_strategy({"name": name}))


@given(STRATEGIES, st.data())
def test_every_given_parameter_reaches_the_aggregator(
    document: dict[str, Any], data: st.DataObject
) -> None:
    """If a parameter of spec.strategy changes, the aggregator's strategy changes."""
    # Leave out `mu`, which participants use and the aggregator does not.
    own = [p for p in contract.STRATEGIES[document["name"]].defaults if p != "mu"]
    assume(own)
    parameter = data.draw(st.sampled_from(own))
    other = data.draw(VALUES[parameter])
    asked = StrategySpec.model_validate(document)
    assume(other != asked.parameter(parameter))
    changed = asked.model_copy(update={parameter: other})
    before, after = (strategies.create_strategy(s.to_task()) for s in (asked, changed))
    assert settings_of(before) != settings_of(after)


@pytest.mark.parametrize(
    ("name", "parameter"),
    [
        (n, p)
        for n in NAMES
        for p in contract.PARAMETER_BOUNDS
        if p not in contract.STRATEGIES[n].defaults
    ],
)
def test_a_parameter_of_another_strategy_is_refused_by_both(name: str, parameter: str) -> None:
    whole = ("trim", "byzantine", "selected", "iterations")
    document = {"name": name, to_camel(parameter): 3 if parameter in whole else 0.5}
    with pytest.raises(ValueError, match=to_camel(parameter)):
        strategies.create_strategy(document)
    with pytest.raises(ValueError, match="not a parameter of"):
        StrategySpec.model_validate(document)


@EACH
def test_the_description_of_a_parameter_names_its_strategies_and_default(
    name: str,
) -> None:
    for parameter, default in contract.STRATEGIES[name].defaults.items():
        words = re.findall(r"\w+(?:[.-]\w+)*", read_descriptions(StrategySpec)[parameter])
        assert name in words, f"{parameter} does not mention {name}"
        assert default is None or str(default) in words, f"{parameter} does not mention {default}"


@EACH
def test_the_description_of_the_name_explains_every_strategy(name: str) -> None:
    described = re.findall(r"\w+", read_descriptions(StrategySpec)["name"])
    assert name in described, f"describe {name} in the docstring of StrategySpec.name"


def test_the_aggregator_gets_a_strategy_with_every_parameter() -> None:
    assert StrategySpec(name="FedAdam", tau=0.1).to_task() == {
        "name": "FedAdam",
        "learningRate": 0.01,
        "beta1": 0.9,
        "beta2": 0.99,
        "tau": 0.1,
    }
    assert StrategySpec(name="MultiKrum").to_task() == {"name": "MultiKrum", "byzantine": 1}


COMPRESSIONS = st.one_of(
    st.builds(Compression, codec=st.sampled_from(["BFloat16", "Int4", "Int2"])),
    st.builds(Compression, codec=st.just("Int8"), block=st.none() | st.sampled_from(INT8_BLOCKS)),
    st.builds(
        Compression,
        codec=st.just("TopK"),
        block=st.none() | st.integers(1024, 65536),
        fraction=st.none() | st.floats(1e-6, 1),
    ),
)


@given(COMPRESSIONS)
def test_every_codec_that_can_be_asked_for_is_there(asked: Compression) -> None:
    there = codecs.create_codec(asked.to_task())
    assert there is not None
    assert dict(there.document) == asked.to_task()


@pytest.mark.parametrize(
    ("codec", "document"),
    [
        ("BFloat16", {"name": "BFloat16"}),
        ("Int8", {"name": "Int8", "block": 256}),
        ("TopK", {"name": "TopK", "fraction": 0.01, "block": 65536}),
    ],
)
def test_the_aggregator_gets_a_codec_with_every_parameter(
    codec: Any, document: dict[str, Any]
) -> None:
    assert Compression(codec=codec).to_task() == document
