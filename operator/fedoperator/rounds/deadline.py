"""Decides when a participant is late.

Its time starts when all of its pods are ready, so waiting in a queue or for a node does not count.
Once the quorum has reported, a participant that has not started gets one more `quorum.deadline` to
do so. No deadline runs while the training is suspended, and tasks that have not started are never
late while a participant's folder or the hub is missing, or while they wait for their turn in
`fedtrain run`, which is sure to come.

A site that is still uploading at its deadline gets an extension while the round has to wait anyway,
because another attempt would only train again and then meet the same line. Until the quorum is
met, a round that retries also keeps a task whose site went silent, whose update may be finished.
"""

from datetime import datetime, timedelta

from fedoperator.api.base import parse_duration
from fedoperator.api.round import RoundStatus, TaskStatus, any_open
from fedoperator.api.training import Quorum
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import DOWNLOADING, SITE_AWAY, UPLOAD_FAILING, UPLOADING, Failure
from fedtrain.contract import Role

OPENING_TIMEOUT = timedelta(minutes=30)
"""Time limit for the task of a key holder if the training has no quorum.deadline."""

UPLOAD_OVERDUE = "UploadOverdue"
"""Reason of a task whose upload continues after its deadline."""

MAX_DEADLINES = 10
"""How many deadlines a task with an extension may take in all, before the round goes on, fails or
invites others. Otherwise a site could hold up the round forever by claiming to upload."""

_MOVING = (UPLOADING, UPLOAD_OVERDUE)
_FAILING = (UPLOAD_FAILING, "ExchangeFull", "ExchangeFailed")
_INTERRUPTED = (*_FAILING, SITE_AWAY)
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


def extension_ends_at(role: Role, task: TaskStatus, quorum: Quorum) -> datetime | None:
    """Until when the upload of a task may continue, or None if it gets no extension. A key
    holder's upload must be moving, because the round can ask another key holder."""
    limit = _time_limit(role, quorum)
    reasons = (*_MOVING, *_FAILING) if role is Role.TRAIN else _MOVING
    if limit is None or task.started_at is None or task.reason not in reasons:
        return None
    return task.started_at + min(limit, _LONGEST) * MAX_DEADLINES


def _time_limit(role: Role, quorum: Quorum) -> timedelta | None:
    """The time limit of a task. Key holders always have a time limit, so that the round asks a late
    one again, or asks the third key holder instead."""
    if quorum.deadline is not None:
        return parse_duration(quorum.deadline)
    return OPENING_TIMEOUT if role is Role.OPEN else None


def enforce(context: Context, status: RoundStatus) -> RoundStatus:
    """Mark a round's late tasks, and record when the deadline of its waiting tasks started."""

    def is_overdue(role: Role, task: TaskStatus) -> bool:
        at = due_at(role, task, clocked, context.spec.quorum)
        return at is not None and context.now >= at and not _awaits_turn(context, role, task)

    def in_time(role: Role, task: TaskStatus) -> TaskStatus:
        if not is_overdue(role, task):
            return task
        is_awaited = role is Role.OPEN or (role is Role.TRAIN and must_wait)
        if is_awaited and _has_extension(context, role, task, clocked):
            return _mark_overdue(task)
        return _mark_late(context, role, task)

    clocked = _update_clocks(context, status)
    if context.spec.suspend:
        return clocked
    must_wait = clocked.quorum_at is None or any(
        p.is_open and not is_overdue(Role.TRAIN, p) for p in clocked.participants
    )
    return _update_clocks(context, clocked.map_tasks(in_time))


def _awaits_turn(context: Context, role: Role, task: TaskStatus) -> bool:
    return task.state == "Invited" and any(
        job.awaits_turn and (key.role, key.participant) == (role, task.name)
        for key, job in context.workloads.items()
    )


def list_stalled(context: Context, status: RoundStatus) -> set[str]:
    """The participants whose overdue update the round still accepts, but no longer counts on."""

    def is_stalled(task: TaskStatus) -> bool:
        if task.reason in _INTERRUPTED:
            at = due_at(Role.TRAIN, task, status, quorum)
        else:
            at = extension_ends_at(Role.TRAIN, task, quorum)
        return task.state == "Running" and at is not None and context.now >= at

    quorum = context.spec.quorum
    if not _would_retry(Role.TRAIN, status, quorum):
        return set()
    return {task.name for task in status.participants if is_stalled(task)}


def restart_after_outage(
    context: Context, status: RoundStatus, role: Role, before: TaskStatus, task: TaskStatus
) -> TaskStatus:
    """Give a new deadline to an overdue task whose site is back. The gateway hears from a site
    before the site reports its upload, and the task would be late in between."""
    quorum = context.spec.quorum
    was_spared = before.reason in (*_MOVING, *_INTERRUPTED)
    is_back = was_spared and task.state == "Running" and not task.reason
    if not is_back or not _would_retry(role, status, quorum):
        return task
    at = due_at(role, task, status, quorum)
    return task.replace(started_at=context.now) if at is not None and context.now >= at else task


def _would_retry(role: Role, status: RoundStatus, quorum: Quorum) -> bool:
    """Whether the round lacks its quorum, and may have to invite a late participant again."""
    return role is Role.TRAIN and status.quorum_at is None and quorum.on_miss == "Retry"


def _has_extension(context: Context, role: Role, task: TaskStatus, status: RoundStatus) -> bool:
    """Whether an overdue task may continue to upload, given that its round has to wait."""
    quorum = context.spec.quorum
    if _would_retry(role, status, quorum):
        return task.state == "Running" and task.reason in (*_MOVING, *_INTERRUPTED)
    ends_at = extension_ends_at(role, task, quorum)
    return ends_at is not None and context.now < ends_at


def _mark_overdue(task: TaskStatus) -> TaskStatus:
    if task.reason != UPLOADING:
        return task
    text = f"{task.message}; the deadline has passed, but the round is still waiting for updates"
    return task.with_state(task.state, UPLOAD_OVERDUE, text)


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
    is_slow = task.reason in (DOWNLOADING, *_MOVING)
    if is_slow:
        text += f": {task.message.partition(';')[0]}; raise spec.quorum.deadline"
        spec = context.spec
        if task.reason in _MOVING and spec.compression is None and not spec.key_holders:
            text += ", or set spec.compression"
        elif task.reason == DOWNLOADING and spec.download_codec is not None:
            text += " or spec.keep.last, since a download resumes only while its model is kept"
        elif task.reason == DOWNLOADING:
            text += ", since a download starts over in each round without spec.compression.download"
    elif task.reason:
        text += f": {task.reason}: {task.message}"
    # A late task that waits for its next attempt keeps the failure class of its last attempt.
    failure = task.failure
    if task.state != "Retrying":
        # A participant is not at fault for time in a queue or on a lost node.
        failure = Failure.COUNTED if ran and (is_slow or not task.reason) else Failure.FREE
    return task.with_state("Late", "Late", text, not_before=None, failure=str(failure))
