"""Stops the deadline of running tasks while the hub is gone, because they cannot deliver.

A new hub may wait a quarter of an hour for its disk. The tasks then get a new deadline, in which
they reconnect and send what they have finished meanwhile.
"""

from fedoperator.api.task_status import TaskStatus
from fedoperator.rounds.context import Context

HUB_AWAY = "HubAway"


def holds_up(context: Context, task: TaskStatus) -> bool:
    """Whether the task is a participant's in this cluster, and runs without a hub."""
    is_here = bool(task.name) and context.spec.site_for(task.name) is None
    return is_here and task.state == "Running" and context.awaits_hub


def track(context: Context, before: TaskStatus, task: TaskStatus) -> TaskStatus:
    """Mark a task that waits for the hub, or restart its deadline once the hub is back. `task` is
    what the latest report has made of `before`."""
    if holds_up(context, task):
        return task.with_state("Running", HUB_AWAY, "its result waits for a new hub")
    if before.reason == HUB_AWAY and task.state == "Running":
        return task.with_state("Running", started_at=context.now)
    return task
