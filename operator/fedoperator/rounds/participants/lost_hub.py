"""Stops the deadline of running tasks while the hub is gone, because they cannot deliver.

A new hub may wait a quarter of an hour for its disk. The tasks then get a new deadline, in which
they reconnect and send what they have finished meanwhile.
"""

from fedoperator.api.task_status import TaskStatus
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import Failure, WorkloadStatus

HUB_AWAY = "HubAway"
# A deleted pod reports Terminated. Once it is gone, only its Job's BackoffLimitExceeded is left.
_DELETED = ("Terminated", "BackoffLimitExceeded")


def holds_up(context: Context, task: TaskStatus) -> bool:
    """Whether the task is a participant's in this cluster, and runs without a hub."""
    is_here = bool(task.name) and context.spec.site_for(task.name) is None
    return is_here and task.state == "Running" and context.awaits_hub


def keeps_attempt(context: Context, task: TaskStatus, job: WorkloadStatus) -> bool:
    """Whether a failed Job is made again. Its pod may have left an update on the scratch claim,
    which only the same attempt can send without training, and so without spending a budget."""
    has_waited = holds_up(context, task) or task.reason == HUB_AWAY
    # The hub may be back before the Job is gone.
    return was_stopped(context, job) and (has_waited or job.deleting)


def was_stopped(context: Context, job: WorkloadStatus) -> bool:
    """Whether a served participant's Job has failed because its pod was evicted or deleted."""
    is_deleted = job.problem is not None and job.problem.reason in _DELETED
    is_stopped = job.failure is Failure.FREE or is_deleted
    return is_stopped and context.spec.exchange.is_served and bool(job.key.participant)


def track(context: Context, before: TaskStatus, task: TaskStatus) -> TaskStatus:
    """Mark a task that waits for the hub, or restart its deadline once the hub is back. `task` is
    what the latest report has made of `before`."""
    if holds_up(context, task):
        return task.with_state("Running", HUB_AWAY, "its result waits for a new hub")
    if before.reason == HUB_AWAY and task.state == "Running":
        return task.with_state("Running", started_at=context.now)
    return task
