"""Decides when a participant is late.

Its time starts when all of its pods are ready, so waiting in a queue or for a node does not count.
Once the quorum has reported, a participant that has not started gets one more `quorum.deadline` to
do so. No deadline runs while the training is suspended, and tasks that have not started are never
late while a participant's folder or the hub is missing.
"""

from datetime import datetime, timedelta

from fedoperator.api.base import parse_duration
from fedoperator.api.round import RoundStatus, TaskStatus, any_open
from fedoperator.api.training import Quorum
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role

OPENING_TIMEOUT = timedelta(minutes=30)
"""Time limit for the task of a key holder if the training has no quorum.deadline."""

_LONGEST = timedelta(days=36500)  # keeps the sum of many deadlines within the range of datetime


def due_at(role: Role, task: TaskStatus, status: RoundStatus, quorum: Quorum) -> datetime | None:
    """When an open task becomes late, or None if no deadline runs for the task."""
    limit = _time_limit(role, quorum)
    if limit is None or not task.is_open:
        return None
    clocks = {
        Role.TRAIN: status.quorum_at,
        Role.OPEN: status.opening_since,
        Role.EVALUATE: status.evaluating_since,
        Role.PERSONALIZE: status.personalizing_since,
        Role.ALONE: status.alone_since,
    }
    if role not in clocks:
        return None
    start = task.started_at if task.state == "Running" else clocks[role]
    if role is Role.ALONE and task.state == "Running" and status.global_model is not None:
        # The task trains all rounds, and then evaluates.
        limit = min(limit * (status.global_model.round + 1), _LONGEST)
    return None if start is None else start + limit


def _time_limit(role: Role, quorum: Quorum) -> timedelta | None:
    """The time limit of a task. Key holders always have a time limit, so that the round asks a late
    one again, or asks the third key holder instead."""
    if quorum.deadline is not None:
        return parse_duration(quorum.deadline)
    return OPENING_TIMEOUT if role is Role.OPEN else None


def enforce(context: Context, status: RoundStatus) -> RoundStatus:
    """Mark a round's late tasks, and record when the deadline of its waiting tasks started."""

    def in_time(role: Role, task: TaskStatus) -> TaskStatus:
        at = due_at(role, task, clocked, context.spec.quorum)
        return task if at is None or context.now < at else _mark_late(context, role, task)

    clocked = _update_clocks(context, status)
    if context.spec.suspend:
        return clocked
    return _update_clocks(context, clocked.map_tasks(in_time))


def _update_clocks(context: Context, status: RoundStatus) -> RoundStatus:
    spec = context.spec
    runs = context.prepared and not spec.suspend
    reported = sum(p.state == "Reported" for p in status.participants)
    clocks = {
        "evaluating_since": any_open(status.evaluation),
        "personalizing_since": any_open(status.personalization),
        "alone_since": any_open(status.alone),
    }
    if status.phase == "Training":
        clocks["quorum_at"] = reported >= spec.quorum.minimum
    if status.phase == "Opening":
        clocks["opening_since"] = any_open(status.openings)
    update = {
        name: context.clamp(getattr(status, name)) if waits and runs else None
        for name, waits in clocks.items()
    }
    unchanged = all(getattr(status, name) == value for name, value in update.items())
    return status if unchanged else status.replace(**update)


def _mark_late(context: Context, role: Role, task: TaskStatus) -> TaskStatus:
    ran, limit = task.state == "Running", context.spec.quorum.deadline
    text = f"not reported within quorum.deadline ({limit})"
    if not ran:
        text = f"not running within quorum.deadline ({limit}) after the quorum had reported"
    elif role is Role.ALONE:
        text += " for each round and the evaluation"
    if role is Role.OPEN:
        text = f"not opened within {_time_limit(role, context.spec.quorum)}"
    if task.reason:
        text += f": {task.reason}: {task.message}"
    # A late task that waits for its next attempt keeps the failure class of its last attempt.
    failure = task.failure
    if task.state != "Retrying":
        # A participant is not at fault for time in a queue or on a lost node.
        failure = Failure.COUNTED if ran and not task.reason else Failure.FREE
    return task.with_state("Late", "Late", text, not_before=None, failure=str(failure))
