"""Decides whether a task is held, and keeps the one clock from which its deadlines count.

A task is held while it has to wait for something that is not its own doing, and that will pass.
It then has no `turn_at`, so no deadline runs, and it gets a whole one when the hold ends.
"""

from datetime import datetime

from fedoperator.api.participation import LONGEST
from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import FineTuneStatus, TaskStatus
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import AWAITING_TURN, INADMISSIBLE, LACKING_ROOM, QUEUED
from fedoperator.rounds.participants.absence import DELAYS_START
from fedoperator.rounds.participants.extra_time import MAX_DEADLINES
from fedtrain.contract import Role

HUB_AWAY = "HubAway"

_MOST_HELD_ATTEMPTS = 10
"""A later attempt is not held by a queue or a lack of room. Every retry may have to wait for those,
which would renew the clock of a pod that keeps being evicted for ever."""


def track(context: Context, rnd: FederatedRound) -> FederatedRound:
    """Stop the clocks of the round's held tasks, and start those of its other open tasks."""

    def update(role: Role, task: TaskStatus) -> TaskStatus:
        has_clock = task.is_open and role.traits.at_participant and role is not Role.INIT
        turn_at = None
        if has_clock and not _is_held(context, rnd, role, task):
            turn_at = context.clamp(task.turn_at)
        return task if turn_at == task.turn_at else task.replace(turn_at=turn_at)

    return rnd.replace(status=rnd.status.map_tasks(update))


def explain(context: Context, task: TaskStatus) -> TaskStatus:
    """Say of a running task whether it is held. The reason of any other one comes from its Job."""
    if _lacks_hub(context, task):
        return task.with_state("Running", HUB_AWAY, "its result waits for a new hub")
    return task.with_state(task.state) if task.reason == HUB_AWAY else task


def find_end_of_wait(
    context: Context, rnd: FederatedRound, role: Role, task: TaskStatus
) -> datetime | None:
    """Until when a fine-tuning without room is held, even if no other task is about to make any.
    No later round makes up for it, so it is worth waiting for a node."""
    deadline = context.spec.quorum.time_limit
    if not isinstance(task, FineTuneStatus) or task.reason not in LACKING_ROOM or deadline is None:
        return None
    job = context.find_job(role, rnd.spec.round, task)
    invited_at = job.created_at if job else context.clamp(rnd.status.published_at)
    since = task.interrupted_at or invited_at
    return context.find_end(since, min(deadline * MAX_DEADLINES, LONGEST))


def _is_held(context: Context, rnd: FederatedRound, role: Role, task: TaskStatus) -> bool:
    if context.spec.suspend:
        return True
    if task.state == "Running":
        return _lacks_hub(context, task)
    if not context.prepared or context.awaits_hub:
        return True
    if task.state != "Invited":
        return False
    if (role, task.name) in context.in_line:
        return True
    if (until := find_end_of_wait(context, rnd, role, task)) and context.now < until:
        return True
    if context.spec.site_for(task.name) is not None:
        # With a deadline, only a round that lacks its quorum waits for a site's download.
        is_awaited = role is Role.TRAIN and rnd.status.quorum_at is None
        return task.reason in DELAYS_START and (is_awaited or not context.spec.quorum.deadline)
    if task.attempt > _MOST_HELD_ATTEMPTS:
        return False
    if task.reason in (QUEUED, INADMISSIBLE, AWAITING_TURN):
        return True
    # It takes a while to learn why a pod does not start. A retry does not get that benefit of the
    # doubt, or pods that are evicted in turns would keep each other's clocks from running.
    may_lack_room = task.reason in LACKING_ROOM or not (task.reason or task.last_failure)
    return context.is_room_taken and may_lack_room


def _lacks_hub(context: Context, task: TaskStatus) -> bool:
    """Whether a participant in this cluster runs, but could not deliver. A new hub may wait a
    quarter of an hour for its disk."""
    is_here = bool(task.name) and context.spec.site_for(task.name) is None
    return is_here and task.state == "Running" and context.awaits_hub
