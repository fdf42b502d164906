"""Tests a user's own strategy in the aggregator: its results, its state, and its mistakes."""

import hashlib
import json
import shutil
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from fedtrain.aggregation import task_options
from fedtrain.contract import MESSAGE_ENV, Exit, Message, ModelRef
from fedtrain.errors import ContractError
from fedtrain.strategies import __main__ as check
from fedtrain.strategies.custom import Custom
from tests.support import docs
from tests.support.aggregation.federation import Federation
from tests.support.strategies.custom import FEDADAM
from tests.support.tiles import set_tile_bytes

pytestmark = pytest.mark.thorough

Make = Callable[..., Any]
HEADER = "import functools, sys\nimport numpy as np\nimport fedtrain\n"


@pytest.fixture
def custom(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Make]:
    """Writes mine.py into the working directory, and returns the strategy that names its class."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    set_tile_bytes(monkeypatch, 512)
    monkeypatch.setattr("fedtrain.aggregation.work_units.ROW", 16)
    monkeypatch.setattr("fedtrain.aggregation.round.PIECE", 64)

    def write(source: str, name: str = "Mine", **parameters: Any) -> dict[str, Any]:
        (tmp_path / "mine.py").write_text(source)
        return {"name": "Custom", "class": f"mine.{name}", "parameters": parameters}

    yield write
    sys.modules.pop("mine", None)


def a_class(body: str) -> str:
    return f"{HEADER}class Mine(fedtrain.Strategy):\n{textwrap.indent(body, '    ')}\n"


def a_step(body: str) -> str:
    return a_class(f"slots = {{'m': 0.0}}\ndef step(self, base, delta, slots): {body}")


@pytest.fixture
def train(a_federation: Make, a_delta: Make) -> Make:
    """Aggregates rounds of five fixed updates, and returns the last model."""

    def run(rounds: int = 4, **task: Any) -> dict[str, np.ndarray]:
        federation: Federation = a_federation(**{"bn.running_var": "buffer"})
        for number in range(1, rounds + 1):
            federation.candidates.clear()
            shutil.rmtree(federation.root / "updates", ignore_errors=True)
            for k in range(5):
                federation.with_update(f"p{k}", a_delta(10 * number + k), k + 1, round=number)
                if number > 1:  # `with_update` always publishes in the folder of round 1
                    folder = federation.folder_of(f"p{k}").parent
                    folder.rename(folder.with_name(str(number)))
            model = ModelRef(path=f"global/{number - 1}/1", digest=federation.digest)
            where = {"round": number, "model": model, "output": f"global/{number}/1"}
            federation.digest = federation.aggregate(threads=3, **where, **task).result["digest"]
        return federation.result(rounds)

    return run


def assert_close(ours: dict[str, np.ndarray], theirs: dict[str, np.ndarray]) -> None:
    assert ours.keys() == theirs.keys()
    for name, values in ours.items():
        np.testing.assert_allclose(values, theirs[name], rtol=1e-6, atol=1e-6, err_msg=name)


@pytest.mark.parametrize("options", [{}, {"norm_bound": 0.1}, {"download": {"name": "BFloat16"}}])
def test_a_users_fedadam_equals_the_built_in_one(
    custom: Make, train: Make, options: dict[str, Any]
) -> None:
    ours = train(strategy=custom(FEDADAM, "FedAdam", learning_rate=0.05, tau=0.01), **options)
    theirs = train(strategy={"name": "FedAdam", "learningRate": 0.05, "tau": 0.01}, **options)
    if "download" in options:  # a last bit may round a patch's value the other way
        np.testing.assert_allclose(ours["fc.weight"], theirs["fc.weight"], atol=3e-4)
    else:
        assert_close(ours, theirs)
    assert np.abs(ours["fc.weight"] - train(**options)["fc.weight"]).max() > 1e-3  # FedAvg


def test_the_pages_example_computes_lion(
    custom: Make, train: Make, a_delta: Make, model: dict[str, np.ndarray]
) -> None:
    ((_, source),) = docs.blocks(docs.DOCS / "how-to" / "extend.md", "python")
    weights, momentum = model["fc.weight"].astype(np.float64), 0.0
    for number in (1, 2, 3, 4):
        mean = sum((k + 1) / 15 * a_delta(10 * number + k)["fc.weight"] for k in range(5))
        weights += 0.1 / number**0.5 * np.sign(0.9 * momentum + 0.1 * mean)
        momentum = 0.99 * momentum + 0.01 * mean
    ours = train(strategy=custom(source, "Lion", learning_rate=0.1))
    np.testing.assert_allclose(ours["fc.weight"], weights, atol=1e-6)


MEDIAN = "coordinatewise = True\ndef combine(self, stack, c): return np.median(stack, axis=0)"
KRUM = """pairwise = True
def coefficients(self, stats):
    squares = np.diag(stats.products)
    distances = np.sort(squares[:, None] + squares - 2 * stats.products)
    return np.eye(5)[distances[:, 1:3].sum(axis=1).argmin()]
def buffer_weights(self, stats, coefficients): return coefficients"""
SWAPS = """slots = {"a": 0.0, "b": 1.0}
def step(self, base, delta, slots):
    assert (slots["a"] == (self.round - 1) % 2).all() and (slots["b"] == self.round % 2).all()
    slots["a"], slots["b"] = slots["b"], slots["a"]
    return base + delta"""
NAMESAKE = """name = "Median"
@functools.cached_property
def rate(self): return 1.0
def step(self, base, delta, slots): return base + self.rate * delta"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("body", "twin"),
    [(MEDIAN, "Median"), (KRUM, "Krum"), (SWAPS, "FedAvg"), (NAMESAKE, "FedAvg")],
    ids=["combine", "coefficients", "swapped slots", "a built-in name"],
)
def test_a_class_gets_the_traits_that_it_declares(
    custom: Make, train: Make, body: str, twin: str
) -> None:
    assert_close(train(3, strategy=custom(a_class(body))), train(3, strategy={"name": twin}))


STEP = "def step(self, base, delta, slots): return base"
COMBINE = "coordinatewise = True\ndef combine(self, stack, c): return "
FAILED = {
    "ZeroDivisionError: division by zero (mine.py, line 6)": a_step("1 / 0"),
    "step raised SystemExit": a_step("sys.exit(0)"),
    "step raised FileNotFoundError": a_step("open('missing')"),
    "step returned NoneType": a_step("base += delta"),
    "step returned list": a_step("return list(base)"),
    "step returned an array of int64": a_step("return base.astype('int64')"),
    "step returned an array of complex64": a_step("return base * 1j"),
    "step returned an array of shape (1,)": a_step("return base[:1]"),
    "step returned an array of shape (1, ": a_step("return base[None]"),
    "step returned an array with NaN": a_step("return base * np.nan"),
    "with NaN or infinity": a_step("return np.full(base.shape, 1e300)"),
    "slots['m'] to an array with NaN": a_step("slots['m'] += np.inf; return base"),
    "slots['m'] to float": a_step("slots['m'] = 1.0; return base"),
    "the slot 'v'": a_step("slots['v'] = delta; return base"),
    "step set self.m": a_step("self.m = delta; return base"),
    "combine returned an array of shape (2, ": a_class(f"{COMBINE}stack"),
    "coefficients returned an array of shape (1,)": a_class(
        "def coefficients(self, stats): return stats.weights[:1]"
    ),
    "buffer_weights returned an array with NaN": a_class(
        f"{STEP}\ndef buffer_weights(self, stats, c): return c * np.nan"
    ),
}
INVALID = {
    "SyntaxError": "def (",
    "No module named 'not_installed' (mine.py, line 1)": "import not_installed",
    "SystemExit": "raise SystemExit(0)",
    "defines no Mine": "",
    "is not a subclass": "class Mine: pass",
    "defines none of the methods": a_class("def aggregate(self): pass"),
    "set coordinatewise = True": a_class("def combine(self, stack, c): pass"),
    "only built-in": a_class(f"counts_steps = True\n{STEP}"),
    "argument: 'rate'": a_class(f"def __init__(self, rate): pass\n{STEP}"),
    "cannot be created: ValueError": a_class(f"def __init__(self): int('x')\n{STEP}"),
    "to map names": a_class(f"slots = ('m', 'v')\n{STEP}"),
    "a slot 'remainder'": a_class(f"slots = {{'remainder': 0}}\n{STEP}"),
    "a slot 'a/b'": a_class(f"slots = {{'a/b': 0}}\n{STEP}"),
    "at nan": a_class(f"slots = {{'m': np.nan}}\n{STEP}"),
    "the minimum '3'": a_class(f"minimum = '3'\n{STEP}"),
}


@pytest.mark.parametrize("says", [*FAILED, *INVALID])
def test_a_broken_class_fails_with_a_reason_and_publishes_nothing(
    custom: Make, a_federation: Make, a_delta: Make, model: dict[str, np.ndarray], says: str
) -> None:
    federation = a_federation().with_update("a", a_delta(0)).with_update("b", a_delta(1))
    with pytest.raises(ContractError) as raised:
        federation.aggregate(threads=2, strategy=custom((FAILED | INVALID)[says]))
    assert raised.value.reason == ("StrategyFailed" if says in FAILED else "StrategyInvalid")
    assert says in str(raised.value)
    assert says in INVALID or str(raised.value).endswith("; fix the class first")
    if ".step " in str(raised.value) or ".combine " in str(raised.value):
        assert str(raised.value).split("'")[1] in model
    assert list(federation.root.glob("global/1/*")) == []


@pytest.mark.parametrize(
    ("parameters", "quorum", "says"),
    [({"rate": 1}, "3", "strategy.parameters: "), ({}, "2", "quorum.minimum: "), ({}, "3", None)],
)
def test_the_check_before_the_training_leaves_a_termination_message(
    custom: Make,
    monkeypatch: pytest.MonkeyPatch,
    parameters: dict[str, int],
    quorum: str,
    says: str | None,
) -> None:
    monkeypatch.setenv(MESSAGE_ENV, "message")
    code = check.main(json.dumps(custom(a_class(f"minimum = 3\n{STEP}"), **parameters)), quorum)
    assert code is (Exit.CONTRACT if says else Exit.OK)
    if says:
        message = Message.decode(Path("message").read_text())
        assert message is not None
        assert (message.reason, message.message[: len(says)]) == ("StrategyInvalid", says)


def test_a_misspelt_parameter_is_named_before_the_one_that_it_leaves_missing(custom: Make) -> None:
    source = a_class(f"def __init__(self, learning_rate): pass\n{STEP}")
    with pytest.raises(ContractError, match=r"'learningRate'.*: learning_rate$"):
        Custom(custom(source, learningRate=0.1), 1)


@pytest.fixture
def edit_after_round_1(custom: Make, a_federation: Make, a_delta: Make) -> Make:
    """Aggregates one round with each source, and returns the two manifests' strategies."""

    def run(*sources: str, **task: Any) -> list[dict[str, Any]]:
        federation: Federation = a_federation()
        for number, source in enumerate(sources, 1):
            sys.modules.pop("mine", None)
            federation.candidates.clear()
            federation.with_update("a", a_delta(number), round=number)
            folder = federation.folder_of("a").parent
            folder.rename(folder.with_name(str(number)))
            model = ModelRef(path=f"global/{number - 1}/1", digest=federation.digest)
            where = {"round": number, "model": model, "output": f"global/{number}/1"}
            message = federation.aggregate(strategy=custom(source), **where, **task)
            federation.digest = message.result["digest"]
            shutil.rmtree(federation.root / "updates", ignore_errors=True)
        files = sorted(federation.root.glob("global/[12]/1/manifest.json"))
        return [json.loads(file.read_text())["strategy"] for file in files]

    return run


def test_each_manifest_records_the_source_that_computed_its_model(edit_after_round_1: Make) -> None:
    sources = a_step("return base + delta"), a_step("return base + delta / 2")
    recorded = [strategy["sourceDigest"] for strategy in edit_after_round_1(*sources)]
    assert recorded == [f"sha256:{hashlib.sha256(one.encode()).hexdigest()}" for one in sources]


@pytest.mark.parametrize("options", [{}, {"download": {"name": "BFloat16"}}])
@pytest.mark.parametrize("slots", [["mom"], ["m", "v"], []])
def test_other_slots_than_the_saved_ones_are_the_fault_of_the_class(
    edit_after_round_1: Make, slots: list[str], options: dict[str, Any]
) -> None:
    edited = a_class(f"slots = {dict.fromkeys(slots, 0.0)}\n{STEP}")
    with pytest.raises(ContractError) as raised:
        edit_after_round_1(a_step("return base"), edited, **options)
    assert raised.value.reason == "StrategyFailed"
    assert f"mine.Mine.slots has {slots}, but the saved state has ['m']" in str(raised.value)


@pytest.mark.parametrize("option", [{"precision": "Exact"}, {"sealing": {}}])
def test_the_aggregator_refuses_what_the_api_refuses(
    custom: Make, a_federation: Make, option: dict[str, Any]
) -> None:
    task = a_federation().task(strategy=custom(a_class(STEP)), **option)
    with pytest.raises(ContractError) as raised:
        task_options.load_strategy(task)
    assert raised.value.reason == "BadTask"
