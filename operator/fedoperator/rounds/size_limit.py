"""Limits the size of a round's record (FederatedRound), because etcd takes at most 1.5 MiB for an
object. All tasks of a round share a limit for their messages and a limit for their metrics. The
participants' receipts for their updates have all metrics."""

from collections.abc import Mapping
from typing import TypeVar

from fedoperator.api.round import FederatedRound, FineTuneStatus, TaskStatus
from fedoperator.api.training import TrainingSpec
from fedtrain import contract
from fedtrain.contract import Role

T = TypeVar("T")
TEXT_BUDGET = 240_000
"""The limit for the messages of all tasks of a round together, in characters. The same limit
applies to the texts about the tasks' last failures."""

METRICS_BUDGET = 1_500
"""The limit for the number of metrics in a round's record, for all participants and evaluators
together; a metric has about 30 bytes."""

LARGE_ROUND = 500
"""If a round invites LARGE participants or more, its record omits start times and the aggregation's
candidates once the operator no longer needs them. The record of a round with a thousand
participants, each with a metric and a digest, has 256 KiB."""

_REASON_LIMIT = 80


def truncate_round(spec: TrainingSpec, rnd: FederatedRound) -> FederatedRound:
    """Shorten a record to a size that the API server accepts; a second call changes nothing."""
    status = rnd.status
    tasks = [task for _, task in status.tasks() if task.name]
    count = max(1, sum(2 if isinstance(task, FineTuneStatus) else 1 for task in tasks))
    large = len(rnd.spec.invited) >= LARGE_ROUND
    text = min(2048, TEXT_BUDGET // count)
    metrics = max(1, min(contract.METRICS_LIMIT, METRICS_BUDGET // count))

    def cut(_: Role, task: TaskStatus) -> TaskStatus:
        texts = len(task.reason) <= _REASON_LIMIT and len(task.message) <= text
        fits = texts and len(task.last_failure) <= text and len(task.metrics) <= metrics
        if fits and not large and not isinstance(task, FineTuneStatus):
            return task
        update: dict[str, object] = {
            "reason": task.reason[:_REASON_LIMIT],
            "message": task.message[:text],
            "last_failure": task.last_failure[:text],
            "metrics": select_metrics(spec, task.metrics, metrics),
        }
        if isinstance(task, FineTuneStatus):
            update["before"] = select_metrics(spec, task.before, metrics)
        if large and not task.is_open:
            update["started_at"] = None
        return task.model_copy(update=update)

    status = status.map_tasks(cut)
    # The record of a published round needs no list of candidates: the participants' states Accepted
    # and Rejected show whose updates the aggregator read.
    if large and status.phase == "Published":
        status = status.model_copy(update={"candidates": []})
    return rnd.model_copy(update={"status": status})


def select_metrics(spec: TrainingSpec, metrics: Mapping[str, T], limit: int) -> dict[str, T]:
    """At most `limit` of the given metrics: first the metrics that spec.stop and spec.keep name,
    then accuracy, loss and others."""
    if len(metrics) <= limit:
        return dict(metrics)
    wanted = (spec.stop.metric if spec.stop else None, spec.keep.metric)
    first = [*filter(None, wanted), "accuracy", "loss"]
    chosen = sorted(metrics, key=lambda n: (first.index(n) if n in first else len(first), n))
    return {name: metrics[name] for name in sorted(chosen[:limit])}
