"""Collects everything that the HTML report shows from a training and its FederatedRounds."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training
from fedoperator.common.formatting import truncate
from fedoperator.report.data import curves, timing
from fedoperator.report.data.curves import Curve
from fedoperator.report.data.setbacks import list_setbacks
from fedoperator.verdicts.attendance import Absence
from fedoperator.verdicts.result import (
    ModelScores,
    Result,
    find_headline,
    find_initial,
    find_result,
    has_result,
)

MAX_ROUNDS = 1000
"""Maximum number of rounds on the report's page; the page leaves out earlier rounds."""
MAX_VALUES = 200_000
"""Maximum number of values of single participants on the report's page, over all rounds."""
_MIN_PARTICIPANTS = 5
_MAX_MESSAGE = 400
"""Characters of a message in a round's JSON; the dropouts table has the full text."""
_TASK_NUMBERS = ("attempt", "samples", "weight", "seconds", "norm", "cosine", "epsilon")


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportData:
    """The report's values. `records` are the latest rounds in order, including round 0 if known."""

    training: Training
    records: tuple[FederatedRound, ...]
    result: Result | None
    headline: ModelScores
    """The scores with which the page leads; empty before there is a model."""
    omitted_rounds: int
    """Number of recorded rounds that the report's page leaves out."""
    score: str
    """Name of the first metric, which stands for the model's quality; empty if there is none."""
    curves: tuple[Curve, ...]
    omitted_metrics: int
    budget: tuple[Curve, ...]
    updates: tuple[Curve, ...]
    setbacks: tuple[Absence, ...]
    max_participants: int
    """Maximum number of participants that the page shows one by one for a round."""
    defers_numbers: bool = False
    """Whether the folded tables below the plots are left to the live page's first refresh."""

    @property
    def trained(self) -> tuple[FederatedRound, ...]:
        """The FederatedRounds of all rounds except round 0, which has no training."""
        return tuple(record for record in self.records if record.spec.round)


def collect(training: Training, records: Sequence[FederatedRound]) -> ReportData:
    """Collect the report's values from FederatedRounds given in any order."""
    ordered = sorted(records, key=lambda record: record.spec.round)
    shown = tuple(ordered[-MAX_ROUNDS:])
    trained = [record for record in shown if record.spec.round]
    spec = training.spec
    names = curves.metric_names(spec, trained)
    headline = find_headline(training, ordered) or ModelScores(round=0)
    measured, left_out = curves.metric_curves(spec, trained, find_initial(training, headline))
    each = 12 + 2 * len(names)
    return ReportData(
        training=training,
        records=shown,
        result=find_result(training, ordered),
        headline=headline,
        omitted_rounds=len(ordered) - len(shown),
        score=names[0] if names else "",
        curves=tuple(measured),
        omitted_metrics=left_out,
        budget=tuple(curves.budget_curves(training, trained)),
        updates=tuple(curves.update_curves(trained)),
        setbacks=tuple(list_setbacks(training, shown)),
        max_participants=max(_MIN_PARTICIPANTS, MAX_VALUES // (each * max(len(shown), 1))),
    )


def to_json(figures: ReportData) -> dict[str, Any]:
    """The data of the page's plots, as plain JSON values."""
    everything = (*figures.curves, *figures.budget, *figures.updates)
    return {
        "rounds": [_round_json(record, figures) for record in figures.records],
        "trained": [record.spec.round for record in figures.trained],
        "result": figures.result.round if figures.result and has_result(figures.training) else None,
        "curves": {one.key: asdict(one) for one in everything},
        "phases": list(timing.PHASES),
    }


def _round_json(record: FederatedRound, figures: ReportData) -> dict[str, Any]:
    status = record.status
    first = figures.records[0].status.started_at
    offset = None
    if first is not None and status.started_at is not None:
        offset = round((status.started_at - first).total_seconds(), 3)
    shown = _select_tasks(status.participants, figures.max_participants)
    names = {p.name for p in shown}
    evaluations = [e for e in status.evaluation if e.name in names]
    others = [e for e in status.evaluation if e.name not in names]
    evaluations += others[: max(0, figures.max_participants - len(evaluations))]
    return {
        "round": record.spec.round,
        "phase": status.phase,
        "offset": offset,
        "spans": timing.spans(record),
        "quorum": timing.seconds_since_start(record, status.quorum_at),
        "published": timing.seconds_since_start(record, status.published_at),
        "invited": len(status.participants),
        "accepted": sum(p.state == "Accepted" for p in status.participants),
        "leftOut": len(status.participants) - len(shown),
        "participants": [_task_json(record, p) for p in shown],
        "steps": [
            [what, _task_json(record, step)]
            for what, step in (
                ("preparation", status.prepare),
                ("initial model", status.init),
                ("aggregation", status.aggregation),
            )
            if step is not None
        ],
        "evaluation": [_task_json(record, e) for e in evaluations],
    }


def _select_tasks(tasks: Sequence[TaskStatus], limit: int) -> list[TaskStatus]:
    """Keep `limit` tasks in their order, preferring those not accepted, then the slowest."""
    ranked = sorted(tasks, key=lambda a: (a.state == "Accepted", -(a.seconds or 0.0), a.name))
    names = {a.name for a in ranked[:limit]}
    return [a for a in tasks if a.name in names]


def _task_json(record: FederatedRound, task: TaskStatus) -> dict[str, Any]:
    values = {name: curves.finite(getattr(task, name)) for name in _TASK_NUMBERS} | {
        "name": task.name,
        "state": task.state,
        "start": timing.seconds_since_start(record, task.started_at),
        "metrics": {k: v for k, v in sorted(task.metrics.items()) if curves.finite(v) is not None},
        "digest": task.digest,
        "reason": task.reason,
        "message": truncate(task.message or task.last_failure, _MAX_MESSAGE),
    }
    return {key: value for key, value in values.items() if value not in (None, "", {})}
