"""Of two operators that watch a training, one runs it, until an annotation hands it over."""

import dataclasses
from collections import Counter

import pytest

from fedoperator.controller import predicates
from tests.support.controller.harness import NAME, a_training

pytestmark = pytest.mark.apiserver


@pytest.fixture
def other(harness):
    """A second operator for the same namespace."""
    return dataclasses.replace(harness, name="platform/fedtrain", requests=Counter())


async def annotate(harness, operator: str) -> None:
    training = await harness.training()
    training["metadata"]["annotations"] = {"fedtrain.dev/operator": operator}
    await harness.api.request("PUT", harness.path("federatedtrainings", NAME), training)


def is_exported(harness) -> bool:
    return b'training="digits"' in harness.telemetry.render()


async def test_the_second_operator_only_warns_once_and_names_the_annotation(harness, other):
    await harness.apply(a_training())
    await harness.settle()
    await harness.succeed_all()
    await other.settle()
    await other.settle()
    assert (other.writes, is_exported(other)) == (1, False)
    warning = dict(await harness.events())["OtherOperator"]
    assert "fedtrain.dev/operator=platform/fedtrain" in warning
    assert (await harness.status())["operator"] == "fedtrain/fedtrain"


async def test_the_annotation_hands_a_running_training_over(harness, other):
    await harness.apply(a_training(rounds=1))
    await harness.settle()
    before = predicates.read_operators(await harness.training())
    await annotate(harness, other.name)
    assert predicates.read_operators(await harness.training()) != before
    await other.settle()
    await harness.settle()
    assert (is_exported(harness), is_exported(other)) == (False, True)
    path = harness.path("networkpolicies", "digits.operator.platform")
    (rule,) = (await harness.api.request("GET", path))["spec"]["ingress"]
    assert list(rule["from"][0]["namespaceSelector"]["matchLabels"].values()) == ["platform"]
    while await other.succeed_all():
        await other.settle()
    assert (await other.status())["phase"] == "Succeeded"


async def test_a_misspelled_annotation_stops_no_running_training(harness):
    await harness.apply(a_training())
    await harness.settle()
    await annotate(harness, "nowhere/fedtrain")
    await harness.succeed_all()
    await harness.settle()
    assert (await harness.status())["phase"] == "Initialising"


async def test_the_annotation_chooses_the_operator_of_a_new_training(harness, other):
    await harness.apply(a_training())
    await annotate(harness, other.name)
    await harness.settle()
    assert (await harness.status(), await harness.jobs()) == ({"observedGeneration": 0}, {})
    await other.settle()
    assert (await harness.status())["operator"] == other.name


async def test_any_operator_observes_the_edit_of_a_finished_training(harness, other):
    await harness.apply(a_training(["north"], rounds=1))
    await harness.settle()
    while await harness.succeed_all():
        await harness.settle()
    await harness.edit(rounds=3)
    await other.settle()
    assert (await harness.status())["observedGeneration"] == 2
