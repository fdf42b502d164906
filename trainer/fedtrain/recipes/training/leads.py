"""Measures the shared model's lead over a rival on the same test records, and its variance."""

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Self

from fedtrain.contract import (
    DECIDING_SCORES,
    ONLY_RIVAL_RIGHT,
    ONLY_SHARED_RIGHT,
    SHARED_LEAD,
    SHARED_LEAD_ERROR,
)


class Part(NamedTuple):
    """What a record adds to a score that is Σ amount / Σ weight, such as its loss and tokens."""

    amount: float
    weight: float


@dataclass(frozen=True, slots=True)
class Outcomes:
    """How a model did on each test record.

    Attributes:
        right: Whether it got the record right, if there is an accuracy.
        score, parts: The other score that may decide a verdict, and each record's part of it.
    """

    right: Sequence[bool] = ()
    score: str = ""
    parts: Sequence[Part] = ()

    @classmethod
    def from_records(cls, right: Sequence[bool], parts: Sequence[Mapping[str, Part]]) -> Self:
        """Keep the first score that all records have, except those that could not be scored."""
        scored = [one for one in parts if one]
        for name in DECIDING_SCORES:
            if scored and all(name in one for one in scored):
                return cls(right, name, [one.get(name, Part(0, 0)) for one in parts])
        return cls(right)


def compare_outcomes(
    shared: Outcomes, other: Outcomes, groups: Sequence[int], rival: str
) -> dict[str, float]:
    """The paired metrics, where `other` has the outcomes of `rival`, and `groups` is the result of
    `group_records`."""
    metrics: dict[str, float] = {}
    if len(shared.right) == len(other.right) == len(groups):
        leads = [ours - theirs for ours, theirs in zip(shared.right, other.right, strict=True)]
        metrics[ONLY_SHARED_RIGHT], metrics[ONLY_RIVAL_RIGHT[rival]] = _count_pairs(leads, groups)
    if shared.score == other.score and len(shared.parts) == len(other.parts) == len(groups):
        metrics |= _measure_lead(shared.parts, other.parts, groups)
    return metrics


def _count_pairs(leads: Sequence[int], groups: Sequence[int]) -> tuple[int, int]:
    """The wins and losses for the shared model's lead on each record, which is 1, 0 or -1.

    Their difference is the whole lead, and their sum its variance: that of the groups' squared
    leads. So for groups of one record, they are numbers of records.
    """
    by_group = Counter[int]()
    for group, lead in zip(groups, leads, strict=True):
        by_group[group] += lead
    squares = [lead**2 for lead in by_group.values() if lead]
    # The interval adds a win and a loss of one record each, which must be as large as a group's.
    padding = sum(squares) // len(squares) - 1 if squares else 0
    wins = (sum(squares) + sum(leads)) // 2 + padding
    return wins, wins - sum(leads)


def _measure_lead(
    shared: Sequence[Part], other: Sequence[Part], groups: Sequence[int]
) -> dict[str, float]:
    """The lead A/B - A'/B' and its standard error, as in a paired permutation test.

    With the common score m = (A + A') / (B + B') and the harmonic mean h of B and B', a record adds
    ((a - m b) - (a' - m b')) / h to the lead. If the models are equally good, a group's sum d is as
    likely to have the opposite sign, so the lead's variance is Σ d².
    """
    ours, theirs = _add_parts(shared), _add_parts(other)
    if not (ours.weight and theirs.weight):
        return {}
    common = (ours.amount + theirs.amount) / (ours.weight + theirs.weight)
    weight = 2 / (1 / ours.weight + 1 / theirs.weight)
    by_group = defaultdict[int, float](float)
    for group, own, rival in zip(groups, shared, other, strict=True):
        by_group[group] += (
            own.amount - rival.amount - common * (own.weight - rival.weight)
        ) / weight
    squares = [lead * lead for lead in by_group.values() if lead]
    # Two more typical groups, as for an accuracy, keep five groups or fewer from deciding.
    variance = sum(squares) * (1 + 2 / len(squares)) if squares else 0.0
    if not math.isfinite(variance):  # A model has diverged.
        return {}
    lead = ours.amount / ours.weight - theirs.amount / theirs.weight
    return {SHARED_LEAD: lead, SHARED_LEAD_ERROR: math.sqrt(variance)}


def _add_parts(parts: Sequence[Part]) -> Part:
    return Part(sum(one.amount for one in parts), sum(one.weight for one in parts))
