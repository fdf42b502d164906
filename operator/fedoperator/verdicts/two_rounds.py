"""Decides which of two evaluated models is better, for spec.stop, spec.keep and spec.result.

Hospitals often differ more than rounds do, so a total looks better when the hospital with the
hardest cases is missing from it. Leaving that hospital out of both totals would let the others
decide alone, and a perfect score of theirs could never be beaten. It therefore counts with its last
score. This relation is not transitive, so never sort by it.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from fedoperator.api.score_status import RoundScore
from fedoperator.verdicts import means

Basis = Literal["Totals", "Counts", "CommonEvaluators", "NobodyInCommon", "NotFinite"]
"""What decided. Counts: only the winner has a score over all records."""

_ROUNDING = 1e-12
"""Means with a smaller relative difference are a tie. One more correct answer at north and one
fewer at south give the same accuracy, but not always the same float."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """Whether the newer model wins, and why.

    Attributes:
        newer, older: The two values that were compared, if any.
        evaluators: The number of evaluators that scored both models, unless totals were compared.
        carried: The number of further evaluators that count with an earlier score, if any.
    """

    newer_wins: bool
    basis: Basis
    newer: float | None = None
    older: float | None = None
    evaluators: int | None = None
    carried: int | None = None


def compare(newer: RoundScore, older: RoundScore, weights: Mapping[str, float]) -> Comparison:
    """Compare two scores of the same metric.

    The older model wins a tie, unless it has no value for one of the newer one's evaluators.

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
    return _compare_evaluators(newer, older, weights)


def _compare_evaluators(
    newer: RoundScore, older: RoundScore, weights: Mapping[str, float]
) -> Comparison:
    new_own = newer.values or {}
    old_own = older.values or {}
    new = (newer.carried or {}) | new_own
    old = (older.carried or {}) | old_own
    # A value that is carried on unchanged says nothing about the newer model. If it were the worst
    # or the best one, it would turn every comparison into a tie.
    unchanged = {name for name in newer.carried or () if new[name] == old.get(name)}
    common = sorted((new.keys() & old.keys()) - unchanged)
    if not common:
        return Comparison(newer_wins=True, basis="NobodyInCommon")
    new_value = _combine(newer, {name: new[name] for name in common}, weights)
    old_value = _combine(newer, {name: old[name] for name in common}, weights)
    if math.isclose(new_value, old_value, rel_tol=_ROUNDING):
        new_value = old_value
        wins = any(name not in old for name in new_own)
    else:
        wins = _is_better(newer, new_value, old_value)
    scored_both = len(new_own.keys() & old_own.keys())
    return Comparison(
        newer_wins=wins,
        basis="CommonEvaluators",
        newer=new_value,
        older=old_value,
        evaluators=scored_both,
        carried=(len(common) - scored_both) or None,
    )


def _compare_totals(newer: RoundScore, older: RoundScore) -> Comparison:
    # A mean cannot be compared with a score over all records, so a round that lacks counts never
    # displaces one that has them.
    if newer.from_counts != older.from_counts:
        return Comparison(newer_wins=newer.from_counts, basis="Counts")
    # Rounding can break a tie here, but a tolerance would change the results of released trainings.
    wins = _is_better(newer, newer.value, older.value)
    return Comparison(newer_wins=wins, basis="Totals", newer=newer.value, older=older.value)


def _is_better(score: RoundScore, value: float, other: float) -> bool:
    return value > other if score.mode == "Max" else value < other


def _combine(score: RoundScore, values: Mapping[str, float], weights: Mapping[str, float]) -> float:
    if score.of == "Mean":
        return means.average(score.metric, values, weights)
    worst_first = sorted(values.values(), reverse=score.mode == "Min")
    return worst_first[0] if score.of == "Worst" else worst_first[-1]
