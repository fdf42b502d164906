"""Keeps a FederatedRound within etcd's limit of 1.5 MiB per object.

Its tasks share one budget for messages and one for metrics; the receipts keep all metrics.
"""

from collections.abc import Mapping

from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import FineTuneStatus, TaskStatus
from fedoperator.api.training import TrainingSpec
from fedtrain import contract
from fedtrain.contract import Role

TEXT_BUDGET = 240_000
"""Characters for the messages of all tasks together, and again for their last failures."""

METRICS_BUDGET = 1_500
"""Number of metrics for all tasks of a round together, at about 30 bytes each. Below
`LARGE_ROUND`, the checks of memorization come on top, at about 300 bytes each, and so do the
`COMPARISON_METRICS`, at up to 200."""

LARGE_ROUND = 500
"""With this many participants, a round drops start times, candidates and earlier scores once they
are not needed. A thousand participants, each with a metric and a digest, then take 256 KiB."""

_REASON_LIMIT = 80


def truncate_round(spec: TrainingSpec, rnd: FederatedRound) -> FederatedRound:
    """Shrink a round to a size that the API server accepts. A second call changes nothing."""
    status = rnd.status
    tasks = [task for _, task in status.tasks() if task.name]
    count = max(1, sum(2 if isinstance(task, FineTuneStatus) else 1 for task in tasks))
    large = len(rnd.spec.invited) >= LARGE_ROUND
    text = min(2048, TEXT_BUDGET // count)
    ranked = set(spec.named_metrics.values())
    metrics = max(1, len(ranked), min(contract.METRICS_LIMIT, METRICS_BUDGET // count))

    def cut(role: Role, task: TaskStatus) -> TaskStatus:
        limit = contract.METRICS_LIMIT if role is Role.SCORE else metrics
        texts = len(task.reason) <= _REASON_LIMIT and len(task.message) <= text
        names = dict.fromkeys([*task.metrics, *(task.not_finite or ())])
        fits = texts and len(task.last_failure) <= text and len(names) <= limit
        if fits and not large and not isinstance(task, FineTuneStatus):
            return task
        names = select_metrics(spec, contract.select_scores(names), limit)
        if role is Role.EVALUATE and not large:  # a check that lacks a figure counts as none
            names |= dict.fromkeys(contract.MEMORIZATION_METRICS)
        if not large:
            names |= dict.fromkeys(contract.COMPARISON_METRICS)
        update: dict[str, object] = {
            "reason": task.reason[:_REASON_LIMIT],
            "message": task.message[:text],
            "last_failure": task.last_failure[:text],
            "metrics": {name: value for name, value in task.metrics.items() if name in names},
            "not_finite": [name for name in task.not_finite or () if name in names] or None,
        }
        if isinstance(task, FineTuneStatus):
            update["before"] = select_metrics(spec, task.before, metrics)
        if large and not task.is_open:
            update["started_at"] = None
            if isinstance(task, FineTuneStatus):
                update |= {"interrupted_at": None, "away_since": None}
        return task.replace(**update)

    status = status.map_tasks(cut)
    # Once the model is published, the states Accepted and Rejected show which updates were read.
    if large and status.phase == "Published":
        status = status.replace(candidates=[])
    if large and (scores := status.earlier_scores) is not None:
        status = status.replace(earlier_scores=scores.drop_reported(status.evaluation))
    if large and (scores := status.earlier_keep_scores) is not None:
        status = status.replace(earlier_keep_scores=scores.drop_reported(status.evaluation))
    return rnd.replace(status=status)


def select_metrics[T](spec: TrainingSpec, metrics: Mapping[str, T], limit: int) -> dict[str, T]:
    """At most `limit` metrics, preferring those of stop and keep, then those of the verdict."""
    if len(metrics) <= limit:
        return dict(metrics)
    deciding = contract.DECIDING_SCORES if spec.recipe else ()
    first = [*spec.named_metrics.values(), *deciding, "chrf", "accuracy", "loss"]
    chosen = sorted(metrics, key=lambda n: (first.index(n) if n in first else len(first), n))
    return {name: metrics[name] for name in sorted(chosen[:limit])}
