"""The aggregator refuses hostile updates, and makes the same model as without them."""

import itertools
import os
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from fedtrain.strategies import STRATEGIES as KNOWN
from tests.support.aggregation.hostile import CORPUS
from tests.support.aggregation.hostile.codecs import ENCODED
from tests.support.aggregation.hostile.forgery import Case
from tests.support.aggregation.hostile.places import DEVICES
from tests.support.aggregation.hostile.receipts import UNCOUNTED
from tests.support.aggregation.hostile.rounds import (
    STRATEGIES,
    Attack,
    a_round,
    forged,
    published,
    removed,
)
from tests.support.aggregation.hostile.sound import SOUND
from tests.support.aggregation.hostile.values import VALUES, everywhere
from tests.support.tiers import crossed, for_release, some

pytestmark = pytest.mark.processes

Make = Callable[..., Any]
MIB = 1024 * 1024
CROWD = 48
"""The number of hostile participants in one round; the tests aggregate each round with every
strategy.
"""

CROWDS = tuple(CORPUS[at : at + CROWD] for at in range(0, len(CORPUS), CROWD))
KINDS = ({"name": "FedAdam"}, {"name": "Median"}, {"name": "Krum"})
"""The usual sample of strategies: one with a state (FedAdam), one that stacks all updates
(Median), and one that reads updates twice (Krum).
"""

NAMES = [str(strategy["name"]) for strategy in STRATEGIES]


def attacked(rounds: Iterable[Any]) -> list[Any]:
    """Test parameters: each of the `rounds` with every strategy; all but one strategy of each
    round are marked `release`.
    """
    return [
        pytest.param(
            one, name, marks=() if name == by_day["name"] else for_release, id=f"{one}-{name}"
        )
        for one, by_day in zip(rounds, itertools.cycle(KINDS), strict=False)
        for name in NAMES
    ]


ENCODINGS = {codec["name"]: (codec, cases) for codec, cases in ENCODED}
COUNTS_STEPS = {name: kind.counts_steps for name, kind in KNOWN.items()}


@pytest.fixture(scope="module")
def place() -> Iterator[Path]:
    folder = Path(tempfile.mkdtemp(prefix="fedtrain-hostile-"))
    yield folder
    removed(folder)


@pytest.fixture(scope="module")
def without_the_hostile(place: Path) -> Callable[[Mapping[str, Any]], Mapping[str, bytes]]:
    """A function: strategy → the bytes of the model files that a round without hostile participants
    gives.
    """
    attack = Attack.of((), place / "honest")
    known: dict[str, Mapping[str, bytes]] = {}

    def reference(strategy: Mapping[str, Any]) -> Mapping[str, bytes]:
        name = strategy["name"]
        if name not in known:
            known[name] = attack.aggregate(strategy=strategy).tensors
        return known[name]

    return reference


@pytest.fixture(scope="module")
def attacks(place: Path) -> Iterator[Callable[[int], Attack]]:
    """A function: number → a round with hostile participants, which is created once and aggregated
    with all strategies.
    """
    known: dict[int, Attack] = {}

    def attack(number: int) -> Attack:
        if number not in known:
            known[number] = Attack.of(CROWDS[number], place / f"crowd-{number}", number)
        return known[number]

    yield attack
    for one in known.values():
        removed(one.federation.root)


@pytest.mark.parametrize(("encoding", "strategy"), attacked(ENCODINGS))
def test_every_strategy_refuses_each_invalid_encoding_and_publishes_the_same_bytes(
    place: Path, encoding: str, strategy: str
) -> None:
    codec, cases = ENCODINGS[encoding]
    name = f"{encoding}-{strategy}"
    said = {"codec": codec, "strategy": {"name": strategy}}
    attack = Attack.of(cases, place / name, codec=codec)
    outcome = attack.aggregate(**said)
    assert attack.wrong(outcome) == []
    assert (
        outcome.tensors == Attack.of((), place / f"{name}-", codec=codec).aggregate(**said).tensors
    )


def test_the_corpus_is_large_and_has_no_duplicates() -> None:
    sentences = [case.what for case in (*CORPUS, *DEVICES)]
    assert len(set(sentences)) == len(sentences) >= 200


@pytest.mark.parametrize(("number", "strategy"), attacked(range(len(CROWDS))))
def test_every_strategy_refuses_each_case_for_its_reason_and_publishes_the_same_bytes(
    attacks: Callable[[int], Attack],
    without_the_hostile: Make,
    number: int,
    strategy: str,
) -> None:
    attack = attacks(number)
    outcome = attack.aggregate(strategy={"name": strategy}, threads=1 + number % 2)
    assert attack.wrong(outcome) == []
    assert outcome.tensors == without_the_hostile({"name": strategy})


@pytest.mark.parametrize("case", some(VALUES, of=4, ids=lambda case: case.what))
def test_a_single_update_with_invalid_values_is_refused(
    place: Path, without_the_hostile: Make, case: Case
) -> None:
    number = VALUES.index(case)
    strategy = STRATEGIES[number % len(STRATEGIES)]
    attack = Attack.of([case], place / f"alone-{number}", number)
    outcome = attack.aggregate(strategy=strategy)
    assert attack.wrong(outcome) == []
    assert outcome.tensors == without_the_hostile(strategy)


@pytest.mark.parametrize("strategy", [name for name in NAMES if COUNTS_STEPS[name]])
def test_a_missing_or_impossible_length_of_steps_is_refused(
    place: Path, without_the_hostile: Make, strategy: str
) -> None:
    attack = Attack.of(UNCOUNTED, place / f"uncounted-{strategy}")
    outcome = attack.aggregate(strategy={"name": strategy})
    assert attack.wrong(outcome) == []
    assert outcome.tensors == without_the_hostile({"name": strategy})


HEAVY = [case for case in CORPUS if case.heavy]


@pytest.mark.real_python
@pytest.mark.parametrize("case", HEAVY, ids=[case.what for case in HEAVY])
def test_large_files_are_refused_without_being_read(
    place: Path, without_the_hostile: Make, case: Case
) -> None:
    federation = a_round(place / f"heavy-{HEAVY.index(case)}")
    case.spoil(forged(federation, "m"))
    ended = federation.run(threads=1)
    assert ended.code == 0, ended.output
    assert federation.verdict_on("m", ended.message) in case.reasons
    assert ended.message.result["details"]["m"]
    assert ended.bytes_read < 50 * MIB
    assert ended.message.result["peakMemory"] < 150 * MIB
    assert published(federation.root, 1) == without_the_hostile({"name": "FedAvg"})
    removed(federation.root)


@pytest.mark.system
@pytest.mark.skipif(os.geteuid() != 0, reason="only root makes devices")
@pytest.mark.parametrize("case", DEVICES, ids=[case.what for case in DEVICES])
def test_a_device_is_refused(place: Path, without_the_hostile: Make, case: Case) -> None:
    try:
        attack = Attack.of([case], place / f"device-{DEVICES.index(case)}")
    except PermissionError:
        pytest.skip("this machine does not allow devices")
    outcome = attack.aggregate()
    assert attack.wrong(outcome) == []
    assert outcome.tensors == without_the_hostile({"name": "FedAvg"})


@pytest.mark.release
@pytest.mark.parametrize("strategy", KINDS, ids=[one["name"] for one in KINDS])
def test_an_odd_but_valid_update_counts_like_the_usual_form(
    place: Path, tensors: Any, strategy: Mapping[str, Any]
) -> None:
    odd = a_round(place / f"odd-{strategy['name']}")
    plain = a_round(place / f"plain-{strategy['name']}")
    for k, (_, spoil) in enumerate(SOUND.items()):
        forgery = forged(odd, f"m-{k}")
        spoil(forgery)
        plain.with_update(f"m-{k}", tensors.read(forgery.update), samples=1000)
    message = odd.aggregate(strategy=strategy)
    verdicts = {what: odd.verdict_on(f"m-{k}", message) for k, what in enumerate(SOUND)}
    assert verdicts == dict.fromkeys(SOUND, "accepted")
    plain.aggregate(strategy=strategy)
    assert published(odd.root, 1) == published(plain.root, 1)


LARGEST = 2.0**56
"""The largest magnitude of a value that fedtrain.aggregation.validate.values accepts."""


@pytest.mark.release
@pytest.mark.parametrize(("precision", "strategy"), crossed(["Float32", "Exact"], NAMES))
def test_the_largest_valid_updates_give_a_finite_model(
    place: Path, precision: str, strategy: str
) -> None:
    if precision == "Exact" and COUNTS_STEPS[strategy]:
        precision = "Float64"  # strategies that count steps do not support "Exact"
    federation = a_round(place / f"largest-{strategy}-{precision}")
    for k in range(9):
        everywhere(LARGEST if k % 3 else -LARGEST)(forged(federation, f"m-{k}"))
    message = federation.aggregate(strategy={"name": strategy}, precision=precision)
    assert set(message.result["verdicts"]) == {"."}
    for name, array in federation.result().items():
        if array.dtype.kind == "f":
            assert np.isfinite(array).all()
            assert np.abs(array).max(initial=0) <= 2 * LARGEST, name


@pytest.mark.release
@pytest.mark.parametrize("base", [0.0, 2.0**81, float(np.finfo(np.float32).max)])
def test_the_largest_updates_do_not_move_a_model_of_their_size(
    a_federation: Make, base: float
) -> None:
    federation = a_federation({"w": np.full(3, base, np.float32)}, w="parameter")
    for k in range(40):
        federation.with_update(f"p{k}", {"w": np.full(3, LARGEST, np.float32)}, samples=1 + k % 7)
    federation.aggregate()
    assert federation.result()["w"] == pytest.approx(np.full(3, base or LARGEST), rel=1e-6)


def test_deep_folders_of_a_participant_never_fail_an_aggregation(
    place: Path, without_the_hostile: Make
) -> None:
    federation = a_round(place / "deep")
    folder = federation.root / "updates/hotel/0"
    folder.mkdir(parents=True)
    fd = os.open(folder, os.O_RDONLY)
    for _ in range(2000):
        os.mkdir("d", dir_fd=fd)
        inner = os.open("d", os.O_RDONLY, dir_fd=fd)
        os.close(fd)
        fd = inner
    os.close(fd)
    ended = federation.run()
    assert ended.code == 0, ended.output
    assert os.listdir(folder) == []
    assert published(federation.root, 1) == without_the_hostile({"name": "FedAvg"})


def test_a_refusal_names_the_actual_and_the_expected_tensor(a_federation: Make) -> None:
    model = {"w": np.zeros((2, 2), np.float32), "v": np.zeros(3, np.float32)}
    federation = a_federation(model)
    federation.with_update("a", model)
    federation.with_update("b", {**model, "w": np.zeros((2, 2), np.float16)})
    federation.with_update("c", {**model, "w": np.zeros((4,), np.float32)})
    federation.with_update("d", {"w": model["w"]})
    federation.with_update("e", {**model, "x": model["v"]})
    details = federation.aggregate().result["details"]
    assert details == {
        "b": "tensor 'w' is F16 [2, 2], not F32 [2, 2]",
        "c": "tensor 'w' is F32 [4], not F32 [2, 2]",
        "d": "tensor 'v' is missing",
        "e": "tensor 'x' is not part of the model",
    }
