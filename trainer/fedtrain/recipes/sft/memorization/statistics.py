"""Finds the passages that a model repeats, and how well its losses tell two sets of records."""

import math
from collections.abc import Iterator, Sequence, Set
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from fedtrain.recipes.sft.memorization.shared_text import Tokens, mark_shared

FEWEST_BITS, MARGIN_BITS = 60.0, 50.0
"""A passage must surprise the base model by more than the first, and usually by the second more
than any test record's passage does. docs/benchmarks/privacy.md says how often that errs."""
NARROW_MARGIN_BITS, CHANCE = 20.0, 0.01
"""The margin with shared text, if so many records exceed it that luck has at most this chance."""
_Z_95, _Z_99 = 1.96, 2.576

Floats = NDArray[np.floating[Any]]


class RowScores(NamedTuple):
    """Each learned token of a row, its place, its loss in bits, and whether it is likeliest."""

    tokens: Tokens
    positions: NDArray[np.integer[Any]]
    bits: Floats
    is_right: NDArray[np.bool_]


class Passage(NamedTuple):
    """The tokens from `start` to `end` of a row, which surprise the base model by `bits`.

    Tokens of shared text add only to `whole_bits`, and `is_shared` says which they are.
    """

    bits: float
    row: int
    start: int
    end: int
    is_shared: tuple[bool, ...]
    whole_bits: float


@dataclass(frozen=True, slots=True)
class Comparison:
    """A record under the base model and the trained one.

    Attributes:
        base_loss, gain: The base model's bits for each token, and how many fewer the model needs.
        passages: Those that greedy decoding gives after the true text, the most surprising first.
    """

    base_loss: float
    gain: float
    passages: Sequence[Passage]

    @property
    def best(self) -> float:
        return self.passages[0].bits if self.passages else 0.0

    @property
    def best_whole(self) -> float:
        return max((passage.whole_bits for passage in self.passages), default=0.0)


class Limits(NamedTuple):
    """The bits that a passage must exceed, either without its shared text or with it.

    A template would raise the second above a short secret. But the first misses a list of common
    diagnoses, all of whose parts are shared.
    """

    bits: float
    whole_bits: float

    def list_counted(self, record: Comparison) -> list[Passage]:
        return [
            one
            for one in record.passages
            if one.bits > self.bits or one.whole_bits > self.whole_bits
        ]


def compare(base_bits: Floats, rows: Sequence[RowScores], shared: Set[int]) -> Comparison:
    """`base_bits` has the base model's losses for all rows, one after another.

    Pass the same `shared` runs for training and test records. Shared text would otherwise count as
    a recital in the former, or raise the limit through the latter.
    """
    passages: list[Passage] = []
    ends = np.cumsum([len(row.bits) for row in rows])
    for number, (row, before) in enumerate(zip(rows, np.split(base_bits, ends[:-1]), strict=True)):
        passages += _list_passages(number, row, before, shared)
    base_loss, loss = base_bits.mean(), np.concatenate([row.bits for row in rows]).mean()
    return Comparison(float(base_loss), float(base_loss - loss), sorted(passages, reverse=True))


def _list_passages(
    number: int, row: RowScores, base_bits: Floats, shared: Set[int]
) -> Iterator[Passage]:
    """A passage ends at a wrong token and where the learned text does, but not at shared text."""
    is_shared = mark_shared(row.tokens, shared)
    bits, right = np.where(is_shared, 0, base_bits), np.flatnonzero(row.is_right)
    breaks = np.flatnonzero(np.diff(row.positions[right]) > 1) + 1
    for own in np.split(right, breaks):
        if len(own):
            start, marks = int(row.positions[own[0]]), tuple(is_shared[own].tolist())
            whole = float(base_bits[own].sum())
            yield Passage(float(bits[own].sum()), number, start, start + len(own), marks, whole)


def choose_limits(
    training: Sequence[Comparison], tests: Sequence[Comparison], unseen: Sequence[Comparison]
) -> Limits:
    """Without a margin, chance would often exceed the test records' best passages.

    Args:
        training: The whole sample, because a model may recite only the duplicated records.
        unseen: The `tests` whose answers no training record has. The limit with shared text needs
            the others too, or a standard answer would count.
    """
    # A margin that ruled out the lucky guess of a rare term would also hide secrets of its size.
    bits = max(FEWEST_BITS, max(test.best for test in unseen) + MARGIN_BITS)
    return Limits(bits, _choose_whole_limit(training, tests))


def _choose_whole_limit(training: Sequence[Comparison], tests: Sequence[Comparison]) -> float:
    """Luck can give most of a list of common terms, so a few records need twice the best bits."""
    best = max(test.best_whole for test in tests)
    limit = max(FEWEST_BITS, best + NARROW_MARGIN_BITS)
    if _is_beyond_luck([one.best_whole > limit for one in training], len(tests)):
        return limit
    return max(limit, best + MARGIN_BITS, 2 * best)


def _is_beyond_luck(exceeds: Sequence[bool], tests: int) -> bool:
    """Whether so many training records would seldom beat all test records, if both were alike."""
    training, above = len(exceeds), sum(exceeds)
    return math.comb(training, above) / math.comb(training + tests, above) <= CHANCE


def compute_auc(
    higher: Sequence[float], lower: Sequence[float], z: float = _Z_95
) -> tuple[float, float, float]:
    """The chance that a value of `higher` exceeds one of `lower`, and the ends of its interval.

    The interval is method 5 of Newcombe (2006), which does not shrink to nothing at an AUC of 1.
    """
    ordered, pairs = np.sort(lower), len(higher) * len(lower)
    below, up_to = np.searchsorted(ordered, higher), np.searchsorted(ordered, higher, "right")
    auc = float((below + up_to).sum() / (2 * pairs))
    true = np.append(np.linspace(0, 1, 2001), auc)
    others = (len(higher) + len(lower)) / 2 - 1
    variance = true * (1 - true) * (1 + others * ((1 - true) / (2 - true) + true / (1 + true)))
    plausible = true[(true - auc) ** 2 <= z**2 * variance / pairs]
    return auc, float(plausible.min()), float(plausible.max())


def is_unfit(training: Sequence[Comparison], tests: Sequence[Comparison]) -> bool:
    """Whether the two sets differ even for the base model, which chance makes them once in 100."""
    first, second = ([one.base_loss for one in side] for side in (training, tests))
    _, low, high = compute_auc(first, second, _Z_99)
    return not low <= 0.5 <= high
