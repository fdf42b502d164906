"""Changes a task between its attempts: drops, suspends, resumes or retries it."""

from datetime import datetime
from functools import partial

from fedoperator.api import reasons
from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus
from fedoperator.rounds.attempts import retry
from fedoperator.rounds.context import Context
from fedoperator.rounds.model import gpu_failures, initial_model
from fedoperator.rounds.observed import Failure
from fedoperator.rounds.participants import deadline
from fedtrain.contract import Role


def advance_task(context: Context, role: Role, task: TaskStatus) -> TaskStatus:
    """Drop, suspend, resume or retry a task after an edit of the spec or after its back-off."""
    spec = context.spec
    if task.is_open and role.traits.trains and spec.party(task.name) is None:
        return task.with_state("Dropped", reasons.REMOVED, "removed from the spec")
    if task.is_open and role is Role.EVALUATE and task.name not in spec.evaluator_names:
        message = "no longer an evaluator in spec.evaluation"
        return task.with_state("Dropped", reasons.REMOVED, message)
    if spec.suspend:
        return _suspend_task(role, task, context.now, has_hub=context.has_hub)
    if role is Role.INIT and gpu_failures.has_given_up(spec, task):
        return gpu_failures.resume(context, task)
    if role is Role.INIT:
        task = initial_model.hand_over(context, task)
    waited = task.state == "Retrying" and context.is_past(task.not_before)
    return retry.next_attempt(task) if waited or task.state == "Suspended" else task


def suspend_round(rnd: FederatedRound, now: datetime) -> FederatedRound:
    """Suspend all of a round's tasks and deadlines, even its aggregation. This needs no spec."""
    status = rnd.status.map_tasks(partial(_suspend_task, now=now, has_hub=False))
    return rnd.replace(status=deadline.stop_clocks(status))


def _suspend_task(role: Role, task: TaskStatus, now: datetime, *, has_hub: bool) -> TaskStatus:
    if task.state == "Failed" and task.failure == Failure.CONTRACT:
        # The user may fix the script during a suspension, so retry the tasks that it broke.
        fixable = role in (Role.INIT, Role.TRAIN)
        return task.with_state("Retrying", not_before=now) if fixable else task
    # An aggregation finishes despite a suspension, unless the hub that runs it is gone.
    finishes = role is Role.AGGREGATE and has_hub
    return task.with_state("Suspended", started_at=None) if task.is_live and not finishes else task
