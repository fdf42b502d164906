"""Decides which of two evaluated models is better, for spec.stop, spec.keep and spec.result.

Hospitals often differ more than rounds do, so a total looks better when the hospital with the
hardest cases is missing from it. Two models are therefore compared on the evaluators that scored
both. That relation is not transitive, so never sort by it.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from fedoperator.api.score_status import RoundScore
from fedoperator.verdicts import means

Basis = Literal["Totals", "Counts", "CommonEvaluators", "NobodyInCommon", "NotFinite"]
"""What decided. Counts: only the winner has a score over all records."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """Whether the newer model wins, and why.

    Attributes:
        newer, older: The two values that were compared, if any.
        evaluators: The number of evaluators behind them, if those are only the common ones.
    """

    newer_wins: bool
    basis: Basis
    newer: float | None = None
    older: float | None = None
    evaluators: int | None = None


def compare(newer: RoundScore, older: RoundScore, weights: Mapping[str, float]) -> Comparison:
    """Compare two scores of the same metric. The older model wins a tie.

    Args:
        weights: The evaluators' weights in one of the two rounds, which apply to both.
    """
    new, old = newer.values, older.values
    if new is None or old is None or new.keys() == old.keys():
        return _compare_totals(newer, older)
    if old.keys() & set(newer.not_finite or ()):
        return Comparison(newer_wins=False, basis="NotFinite")
    if new.keys() & set(older.not_finite or ()):
        return Comparison(newer_wins=True, basis="NotFinite")
    common = sorted(new.keys() & old.keys())
    if not common:
        return Comparison(newer_wins=True, basis="NobodyInCommon")
    new_value = _combine(newer, {name: new[name] for name in common}, weights)
    old_value = _combine(newer, {name: old[name] for name in common}, weights)
    return Comparison(
        newer_wins=is_better(newer, new_value, old_value),
        basis="CommonEvaluators",
        newer=new_value,
        older=old_value,
        evaluators=len(common),
    )


def _compare_totals(newer: RoundScore, older: RoundScore) -> Comparison:
    # A mean cannot be compared with a score over all records, so a round that lacks counts never
    # displaces one that has them.
    if newer.from_counts != older.from_counts:
        return Comparison(newer_wins=newer.from_counts, basis="Counts")
    wins = is_better(newer, newer.value, older.value)
    return Comparison(newer_wins=wins, basis="Totals", newer=newer.value, older=older.value)


def is_better(score: RoundScore, value: float, other: float) -> bool:
    return value > other if score.mode == "Max" else value < other


def _combine(score: RoundScore, values: Mapping[str, float], weights: Mapping[str, float]) -> float:
    if score.of == "Mean":
        return means.average(score.metric, values, weights)
    worst_first = sorted(values.values(), reverse=score.mode == "Min")
    return worst_first[0] if score.of == "Worst" else worst_first[-1]
