"""Aggregates a round of honest and mutated updates, and checks rules that hold for any update."""

import contextlib
import dataclasses
import io
import json
import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import numpy as np

from fedtrain import strategies
from fedtrain.contract import RECEIPT_FILE, UPDATE_FILE, AggregateTask, Message
from tests.support.aggregation.federation import UID, Federation
from tests.support.aggregation.fuzz.mutations import mutate
from tests.support.aggregation.hostile import naive
from tests.support.aggregation.hostile.codecs import BFLOAT16, INT2, INT4, INT8, TOPK
from tests.support.aggregation.hostile.naive_decoding import Document, Layout, carriers, decoded
from tests.support.aggregation.hostile.rounds import (
    STRATEGIES,
    a_round,
    an_update,
    published,
    published_by,
)

CODECS = (BFLOAT16, INT8, INT4, INT2, TOPK)
MUTANTS = 16

RECEIPT_LIMIT = 256 * 1024
HEADER_LIMIT = 1024 * 1024
"""Limit for an update's header in bytes: the fuzzer's valid headers are smaller, and its oversized
headers are larger.
"""

FIELDS = {"version", "training", "round", "participant", "attempt", "base", "digest", "size"}
OPTIONAL = {"version", "steps", "learning_rate", "norm", "seconds", "metrics", "codec", "before"}
FIELDS |= {"samples", *OPTIONAL}
NEEDED = FIELDS - OPTIONAL


class Broken(AssertionError):
    """The aggregation of a batch broke a rule that holds for any update."""


@dataclass(frozen=True, slots=True)
class Batch:
    """A round with random updates; a seed and the number of a batch determine all updates."""

    seed: int
    number: int

    def run(self, root: Path) -> Counter[str]:
        """Aggregate the batch's updates, and count how often the aggregator gave each verdict.

        Raises Broken, or any exception of the aggregator.
        """
        rng = Random(f"{self.seed}-{self.number}")
        codec = rng.choice((None, None, *CODECS))
        federation = a_round(root, codec)
        names = [f"{rng.choice('abhmz')}-{k}" for k in range(MUTANTS)]
        for k, name in enumerate(names):
            samples = rng.randrange(1, 10**6)
            mutate(published_by(federation, name, an_update(1000 + k), samples, codec), rng)
        strategy = rng.choice(STRATEGIES)
        counts_steps = strategies.STRATEGIES[strategy["name"]].counts_steps
        task = federation.task(
            strategy=strategy,
            norm_bound=None if counts_steps else rng.choice((None, None, 0.5)),
            precision=rng.choice(("Float32", "Float64", "Float64" if counts_steps else "Exact")),
            codec=codec,
        )
        message = aggregated(federation, task, threads=rng.choice((1, 2)))
        verdicts = {name: federation.verdict_on(name, message) for name, _ in task.candidates}
        self._verdicts(federation, verdicts, codec, counts_steps)
        accepted = tuple(pair for pair in task.candidates if verdicts[pair[0]] == "accepted")
        without = dataclasses.replace(task, candidates=accepted, output="global/1/2")
        aggregated(federation, without, threads=1)
        if published(root, 1) != published(root, 2):
            raise Broken(f"{task}: refused updates changed the result")
        self._result(federation, task, [name for name, _ in accepted])
        return Counter(verdicts[name] for name in names)

    def _verdicts(
        self,
        federation: Federation,
        verdicts: Mapping[str, str],
        codec: Document | None,
        counts_steps: bool,
    ) -> None:
        """Check that the aggregator refuses exactly the updates that the module `naive` finds
        invalid, each with a valid reason.
        """
        rejected = {entry.participant: entry for entry in federation.manifest().rejected}
        for name, verdict in verdicts.items():
            try:
                sound(federation, name, codec, counts_steps)
            except naive.Unsound as why:
                if verdict == "accepted":
                    raise Broken(f"{name} was accepted, but {why}") from None
            else:
                if verdict != "accepted":
                    raise Broken(f"{name} is sound, but {verdict}: {rejected[name].sentence}")
            if verdict == "accepted":
                continue
            entry = rejected[name]
            if entry.reason == "InspectionCrashed":
                raise Broken(f"{name} crashed the child that read it: {entry.sentence}")
            words = re.fullmatch(r"[A-Z][A-Za-z]{3,39}", entry.reason)
            if not words or not entry.sentence.strip() or len(entry.sentence) > 300:
                raise Broken(f"{name} is refused with an invalid text: {entry}")

    def _result(self, federation: Federation, task: AggregateTask, accepted: list[str]) -> None:
        """Check that the new model is finite, and for FedAvg equal to a loop over fp64 arrays."""
        result = federation.result()
        for name, array in result.items():
            if array.dtype.kind == "f" and not np.isfinite(array).all():
                raise Broken(f"{name} of the next model is not finite")
        if task.strategy["name"] != "FedAvg" or task.norm_bound is not None:
            return
        updates = [sound(federation, name, task.codec) for name in accepted]
        weights = np.array([samples for samples, _ in updates], np.float64)
        weights /= weights.sum()
        for name, array in result.items():
            if array.dtype.kind != "f":
                continue
            deltas = np.array([naive.wide(values[name]) for _, values in updates])
            base = naive.wide(federation.model[name].reshape(-1))
            error = np.abs(naive.wide(array.reshape(-1)) - (base + weights @ deltas))
            bound = 1e-6 * (weights @ np.abs(deltas) + np.abs(base) + 1e-30)
            # The precision "Exact" rounds all values of a tensor to the same step, which depends on
            # the tensor's largest value.
            if task.precision == "Exact":
                bound += len(deltas) * np.abs(deltas).max(initial=0.0) * 2.0**-61
            if np.any(error > bound):
                raise Broken(f"{name} is not the weighted mean")


def aggregated(federation: Federation, task: AggregateTask, threads: int) -> Message:
    from fedtrain.aggregation import engine

    with contextlib.redirect_stdout(io.StringIO()):
        return engine.aggregate(task, federation.root, threads)


def sound(
    federation: Federation, name: str, codec: Document | None, counts_steps: bool = False
) -> tuple[int, dict[str, np.ndarray]]:
    """The number of samples and the decoded tensors of participant `name`'s update. Raises Unsound
    if the update is invalid.
    """
    folder = federation.folder_of(name)
    text = naive.regular(folder / RECEIPT_FILE)
    if len(text) > RECEIPT_LIMIT:
        raise naive.Unsound("the receipt is too large")
    said = naive.parse(text)
    if type(said) is not dict or not NEEDED <= set(said) <= FIELDS:
        raise naive.Unsound("the receipt has other fields")
    _believe(said, federation, name, codec)
    _count(said, counts_steps)
    data = naive.regular(folder / UPDATE_FILE)
    if len(data) != said["size"] or int.from_bytes(data[:8], "little") > HEADER_LIMIT:
        raise naive.Unsound("the size differs from the receipt")
    found = naive.tensors(data)
    schema = json.loads((federation.root / "global/0/1/schema.json").read_text())["tensors"]
    values = _values(found, schema, codec)
    if naive.digest(found) != said["digest"]:
        raise naive.Unsound("another digest")
    return said["samples"], values


def _values(
    found: naive.Tensors, schema: list[Any], codec: Document | None
) -> dict[str, np.ndarray]:
    layout: Layout = {}
    encodings = {}
    for entry in schema:
        name, shape = entry["name"], tuple(entry["shape"])
        encodings[name] = shape, codec if entry["kind"] == "parameter" else None
        own = {name: (entry["dtype"], shape)}
        layout |= carriers(name, *encodings[name]) if entry["kind"] == "parameter" else own
    if layout != {name: (dtype, shape) for name, (dtype, shape, _) in found.items()}:
        raise naive.Unsound("another model")
    values = {name: decoded(found, name, *encoding) for name, encoding in encodings.items()}
    for array in values.values():
        if array.dtype.kind == "f":
            naive.refuse_unless_finite(array)
    return values


def _believe(
    said: dict[str, Any], federation: Federation, name: str, codec: Document | None
) -> None:
    expected = {"training": UID, "round": 1, "participant": name, "attempt": 1}
    expected |= {"base": federation.digest, "version": 1}
    if said.get("codec") != codec:
        raise naive.Unsound("encoded in another way")
    for field, value in expected.items():
        if field in said and (said[field] != value or type(said[field]) is not type(value)):
            raise naive.Unsound(f"its {field} is {said[field]!r:.80}")
    if type(said["samples"]) is not int or not 0 < said["samples"] <= 2**53:
        raise naive.Unsound(f"its samples are {said['samples']!r:.80}")
    if type(said["size"]) is not int:
        raise naive.Unsound("its size is no number")


def _count(said: dict[str, Any], counts_steps: bool) -> None:
    """Check a receipt's steps, learning rate and norm, which may be missing unless `counts_steps`
    is true.
    """
    steps, rate, norm = said.get("steps", 0), said.get("learning_rate"), said.get("norm")
    if type(steps) is not int or not 0 <= steps <= 2**53:
        raise naive.Unsound("its steps are no number")
    for number in (rate, norm):
        if number is not None and (type(number) not in (int, float) or not 0 < number < 1e12):
            raise naive.Unsound("its learning rate or its norm is invalid")
    if not counts_steps:
        return
    if rate is None or norm is None or steps == 0:
        raise naive.Unsound("the length of its steps is unknown")
    if norm > 1000 * steps or not 1e-9 <= rate * norm <= 1e9:
        raise naive.Unsound("the length of its steps is impossible")
