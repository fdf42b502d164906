"""Makes rounds with hostile and seven honest participants; the strategy Bulyan needs at least seven
participants.
"""

import atexit
import copy
import ctypes
import functools
import json
import os
import shutil
import signal
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from fedtrain import strategies
from fedtrain.contract import SCHEMA_FILE, global_folder
from tests.support.aggregation.federation import Federation, a_model
from tests.support.aggregation.hostile.encoded import write_encoded
from tests.support.aggregation.hostile.forgery import Case, Forgery
from tests.support.aggregation.hostile.layouts import ALIAS

Document = Mapping[str, Any]
HONEST = ("alpha", "bravo", "charlie", "golf", "hotel", "papa", "quebec")
LETTERS = "adhmz"
"""First letters of the hostile participants' names, which sort before, among and after the honest
participants' names.
"""

STRATEGIES: tuple[Document, ...] = tuple({"name": name} for name in strategies.STRATEGIES)
HANGING = 300
"""Seconds after which a test counts a round as hanging, also on a busy machine."""

OVER_MODES = 1 << 1 | 1 << 2
"""CAP_DAC_OVERRIDE and CAP_DAC_READ_SEARCH: root's right to read locked files."""


def an_update(seed: int, scale: float = 0.01) -> dict[str, np.ndarray]:
    rng = np.random.default_rng(seed)
    update = {}
    for name, array in the_model().items():
        if array.dtype.kind == "f":
            update[name] = (scale * rng.normal(size=array.shape)).astype(array.dtype)
        elif array.dtype.kind == "b":
            update[name] = rng.random(array.shape) < 0.5
        else:
            update[name] = rng.integers(0, 100, array.shape).astype(array.dtype)
    return update


def the_model() -> dict[str, np.ndarray]:
    """The attacked model, with every kind of tensor, and two tensors of the same shape."""
    pair = {name: np.ones(4, np.float32) for name in ("left", "right")}
    return {**a_model(), **pair}


def a_round(root: Path, codec: Document | None = None) -> Federation:
    """A round of valid updates to a model with a tied tensor; every call makes the same bytes."""
    return copied(_template(None if codec is None else json.dumps(codec)), root)


def copied(federation: Federation, root: Path) -> Federation:
    """A copy of the federation's round in another folder."""
    shutil.copytree(federation.root, root, dirs_exist_ok=True)
    other = copy.copy(federation)
    other.root, other.candidates = root, list(federation.candidates)
    return other


@functools.cache
def _template(codec: str | None) -> Federation:
    """A round without hostile participants, which tests copy.

    The round's updates are published only once, since every publication waits for the disk.
    """
    root = Path(tempfile.mkdtemp(prefix="fedtrain-round-"))
    atexit.register(shutil.rmtree, root)
    federation = Federation(root, the_model(), {"bn.running_var": "buffer"})
    path = root / global_folder(0, 1) / SCHEMA_FILE
    schema = json.loads(path.read_text())
    for entry in schema["tensors"]:
        if entry["name"] == "fc.weight":
            entry["aliases"] = [ALIAS]
    path.write_text(json.dumps(schema))
    for k, name in enumerate(HONEST):
        published_by(federation, name, an_update(k), 3 * k + 1, codec and json.loads(codec))
    return federation


def published_by(
    federation: Federation,
    name: str,
    update: Mapping[str, np.ndarray],
    samples: int = 1000,
    codec: Document | None = None,
) -> Forgery:
    """Publish a valid update as participant `name`, encoded if the round has a codec."""
    if codec is None:
        federation.with_update(name, update, samples=samples)
    else:
        federation.with_file(name, lambda path: write_encoded(path, update, codec))
    others = tuple(federation.folder_of(other) for other in HONEST)
    forgery = Forgery(federation.root, federation.folder_of(name), others)
    if codec is not None:
        forgery.say(codec=codec, samples=samples)
        forgery.sign()
    return forgery


def forged(federation: Federation, name: str, codec: Document | None = None) -> Forgery:
    """A valid update of participant `name`, as a `Forgery` that a test can change."""
    return published_by(federation, name, an_update(99), codec=codec)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """An aggregation's result. verdicts, sentences: participant → the verdict on its update, and
    the explanation of a refusal. tensors: each published file's bytes.
    """

    verdicts: Mapping[str, str]
    sentences: Mapping[str, str]
    tensors: Mapping[str, bytes]


@dataclass
class Attack:
    """A round with hostile updates, which a test can aggregate with one strategy after another."""

    federation: Federation
    cases: Mapping[str, Case]
    runs: int = 0

    @classmethod
    def of(
        cls,
        cases: Iterable[Case],
        root: Path,
        rotation: int = 0,
        codec: Document | None = None,
    ) -> Attack:
        """A round with one hostile participant for each hostile update in `cases`. rotation:
        decides whether a single hostile participant's name sorts before, among or after the honest
        participants' names.
        """
        federation = a_round(root, codec)
        named = {
            f"{LETTERS[(rotation + k) % len(LETTERS)]}-{k}": case for k, case in enumerate(cases)
        }
        for name, case in named.items():
            case.spoil(forged(federation, name, codec))
        return cls(federation, named)

    def aggregate(self, **said: Any) -> Outcome:
        self.runs += 1
        with unprivileged(), interrupted(HANGING):
            message = self.federation.aggregate(output=global_folder(1, self.runs), **said)
        return Outcome(
            verdicts={name: self.federation.verdict_on(name, message) for name in self.cases},
            sentences={
                entry.participant: entry.sentence
                for entry in self.federation.manifest(self.runs).rejected
            },
            tensors=published(self.federation.root, self.runs),
        )

    def wrong(self, outcome: Outcome) -> list[str]:
        """The hostile updates that were accepted, or refused for a wrong reason or without an
        explanation.
        """
        return [
            f"a participant whose {case.what}: {outcome.verdicts[name]}, not {set(case.reasons)}"
            for name, case in self.cases.items()
            if outcome.verdicts[name] not in case.reasons or not outcome.sentences.get(name)
        ]


def published(root: Path, n: int) -> dict[str, bytes]:
    """The bytes of the tensor files of aggregation `n`: the model, and the state of a strategy like
    FedAdam.
    """
    folder = root / global_folder(1, n)
    return {path.name: path.read_bytes() for path in sorted(folder.glob("*.safetensors"))}


@contextmanager
def unprivileged() -> Iterator[None]:
    """Make the kernel enforce file modes, as in the aggregator's pod, although the tests run as
    root.

    Only this thread drops root's capabilities to ignore file modes, see capset(2), and restores
    them at the end of the context.
    """
    version, libc = 0x20080522, ctypes.CDLL(None, use_errno=True)
    header = (ctypes.c_uint32 * 2)(version, 0)
    # `sets` has the lower halves of the effective, permitted and inheritable capabilities, then the
    # upper halves.
    sets = (ctypes.c_uint32 * 6)()
    if libc.capget(header, sets) != 0:
        raise OSError(ctypes.get_errno(), "capget")
    effective = sets[0]
    try:
        sets[0] = effective & ~OVER_MODES
        libc.capset(header, sets)
        yield
    finally:
        sets[0] = effective
        libc.capset(header, sets)


@contextmanager
def interrupted(seconds: float) -> Iterator[None]:
    """After `seconds`, raise an error whose stack shows where the code hangs."""

    def hangs(*_: Any) -> None:
        raise AssertionError(f"it hangs for {seconds:.0f} s")

    before = signal.signal(signal.SIGALRM, hangs)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


def removed(root: Path) -> None:
    """Remove a folder that contains locked folders, which pytest could not remove."""
    for folder, folders, _ in os.walk(root):
        for inner in folders:
            path = Path(folder) / inner
            if not path.is_symlink():
                path.chmod(0o700)
    shutil.rmtree(root)
