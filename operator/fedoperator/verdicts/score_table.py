"""Puts each evaluator's scores of several trainings side by side, with totals that compare.

A training's own means follow its spec.weight, so the same model can have two of them. Here all are
weighted by test records, without the limit that protects a training's decisions from false counts.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Self

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.verdicts import means
from fedoperator.verdicts.measured import count_records
from fedoperator.verdicts.result import Result
from fedtrain.contract import TEST_CHECKSUM, select_scores

OVER_RECORDS = "over all records"
MEAN = "mean over participants"
UNWEIGHTED = f"unweighted {MEAN}"


@dataclass(frozen=True, slots=True)
class Scores:
    """What one evaluator has measured, and on which test records, as far as that is known."""

    metrics: Mapping[str, float]
    records: int | None
    checksum: float | None = None

    @classmethod
    def from_metrics(cls, metrics: Mapping[str, float], records: int | None) -> Self:
        return cls(select_scores(metrics), records, metrics.get(TEST_CHECKSUM))


def list_scores(
    training: Training, result: Result, rounds: Collection[FederatedRound]
) -> dict[str, Scores]:
    """Each evaluator's scores of the result: from its round, or the baselines once that is gone."""
    spec, found = training.spec, {}
    for row in result.baselines.participants if result.baselines else ():
        found[row.name] = Scores.from_metrics(row.together, (row.records or {}).get("together"))
    for rnd in (one for one in rounds if one.spec.round == result.round):
        for task in (one for one in rnd.status.evaluation if one.state == "Reported"):
            records = count_records(task.samples, spec.weight.unit, is_recipe=bool(spec.recipe))
            found[task.name] = Scores.from_metrics(task.metrics, records)
    return {name: scores for name, scores in found.items() if scores.metrics}


@dataclass(frozen=True, slots=True)
class Totals:
    """A metric's total in each training, or None where nobody has it, and what these totals are."""

    values: list[float | None]
    basis: str


def compute_totals(
    metric: str, columns: Sequence[Mapping[str, Scores]], results: Sequence[Result | None]
) -> Totals:
    """The totals over those evaluators who have the metric in every training that has it at all."""
    scored = [{name for name in one if metric in one[name].metrics} for one in columns]
    everybody = set[str]().union(*scored)
    shared = everybody.intersection(*filter(None, scored))
    exact = [
        result.metrics[metric] if result and metric in result.from_counts else None
        for result in results
    ]
    if shared == everybody and None not in exact:  # No mean gives the F1 of all records.
        return Totals(exact, OVER_RECORDS)
    has_records = all(one[name].records for one in columns for name in shared & one.keys())
    totals: list[float | None] = []
    for column, names in zip(columns, scored, strict=True):
        values = {name: column[name].metrics[metric] for name in sorted(shared & names)}
        weights = {name: (column[name].records or 1) if has_records else 1 for name in values}
        totals.append(means.average(metric, values, weights) if values else None)
    basis = f"{MEAN}, by test records" if has_records else UNWEIGHTED
    return Totals(totals, basis if shared == everybody else f"{basis}, of complete rows")
