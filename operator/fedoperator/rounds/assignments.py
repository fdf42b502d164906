"""Changes a task between its attempts: drops, suspends, resumes or retries it."""

from fedoperator.api.round import Assignment
from fedoperator.rounds import evaluation, retry
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role


def gone_on(context: Context, role: Role, task: Assignment) -> Assignment:
    """Drop, suspend, resume or retry a task after an edit of the spec or after its back-off."""
    spec = context.training.spec
    trains = role in (Role.TRAIN, Role.PERSONALIZE, Role.ALONE)
    if task.is_open and trains and spec.party(task.name) is None:
        return task.becomes("Dropped", "Removed", "removed from the spec")
    if task.is_open and role is Role.EVALUATE and task.name not in evaluation.names(spec):
        return task.becomes("Dropped", "Removed", "spec.evaluation asks others now")
    if spec.suspend:
        return _suspended(context, role, task)
    waited = task.state == "Retrying" and context.is_past(task.not_before)
    return retry.next_attempt(task) if waited or task.state == "Suspended" else task


def _suspended(context: Context, role: Role, task: Assignment) -> Assignment:
    if task.state == "Failed" and task.failure == Failure.CONTRACT:
        # The user may correct the script during a suspension, so retry tasks that failed because of
        # the script.
        mendable = role in (Role.INIT, Role.TRAIN)
        return task.becomes("Retrying", not_before=context.now) if mendable else task
    # An aggregation finishes although the training is suspended, unless the hub, which aggregates
    # for resident pods, is gone.
    finishes = role is Role.AGGREGATE and context.has_hub
    return task.becomes("Suspended", started_at=None) if task.is_live and not finishes else task
