"""A training's status while spec.output is checked before round 1, and written at the end."""

from dataclasses import replace

from fedoperator.api.base import Condition
from fedoperator.api.reasons import REMOVED
from fedoperator.api.round import FederatedRound, Rounds
from fedoperator.api.status import OutputStatus, Phase, TrainingStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import QUEUED, Problem
from fedoperator.rounds.output import output_check
from fedoperator.rounds.output.output_check import CONDITION
from fedoperator.rounds.status import blockers, conditions, training_phase
from fedtrain.contract import OUTPUT_CHECKED


def build_status(context: Context, status: TrainingStatus, rnd: FederatedRound) -> TrainingStatus:
    """The status of a training whose rounds have succeeded, given the result of `advance`."""
    known, wanted, task = status.output, context.spec.output, rnd.status.output
    assert known is not None, "the output has begun"
    success = Problem(reason=known.reason, message=known.message)
    if wanted is None or task is None:
        return conditions.set_phase(context, status.replace(output=None), "Succeeded", success)
    known = known.replace(claim_name=wanted.claim_name, path=context.training.output_path)
    phase, problem = _determine_phase(context, task, known, success)
    return conditions.set_phase(context, status.replace(output=known), phase, problem)


def _determine_phase(
    context: Context, task: TaskStatus, known: OutputStatus, success: Problem
) -> tuple[Phase, Problem]:
    place = f"the folder {known.path} of the claim {known.claim_name}"
    if task.state == "Reported":
        return "Succeeded", replace(success, message=f"{success.message}; the model is in {place}")
    if context.spec.suspend:
        return "Suspended", training_phase.SUSPENDED
    if (problem := blockers.find_output_blocker(context.training, task)) is not None:
        return "Blocked", problem
    if task.reason == QUEUED:
        return "Exporting", Problem(reason=QUEUED, message=task.message)
    return "Exporting", Problem(reason="", message=f"writing the model to {place}")


def update_status(context: Context, status: TrainingStatus, rounds: Rounds) -> TrainingStatus:
    """Add to the new status of the rounds what the check has found."""
    if status.terminal or context.spec.output is None:
        return status
    newest = rounds[max(rounds)]
    if output_check.is_pending(newest) and status.phase not in ("Blocked", "Suspended"):
        status = _describe_wait(context, status, newest)
    warning = _find_warning(context, rounds)
    if warning is None:
        return status
    # An edit may have cured it, so from then on only the condition shows it.
    if not status.reason and warning.observed_generation == context.training.generation:
        status = status.replace(reason=warning.reason, message=warning.message)
    return status.replace(conditions=[*status.conditions, warning])


def _describe_wait(context: Context, status: TrainingStatus, rnd: FederatedRound) -> TrainingStatus:
    task = rnd.status.output
    assert task is not None, "the check is pending"
    if status.reason or not (rnd.status.is_over or task.reason):
        return status
    cause = f": {task.message}" if task.message else ""
    problem = Problem(reason="CheckingOutput", message=f"checking spec.output{cause}")
    phase = "Initialising" if status.phase == "Training" else status.phase
    return conditions.set_phase(context, status, phase, problem)


def _find_warning(context: Context, rounds: Rounds) -> Condition | None:
    """The warning of the last attempt that ended. The status keeps it after round 0 is gone."""
    old = next((one for one in context.training.status.conditions if one.type == CONDITION), None)
    task = rounds[0].status.output if 0 in rounds else None
    if task is None or task.is_open:
        return old
    if task.reason in (OUTPUT_CHECKED, REMOVED):
        return None
    message = f"spec.output: {task.message}"[:2048]
    if old is not None and (old.reason, old.message) == (task.reason, message):
        return old
    return Condition(
        type=CONDITION,
        status="True",
        reason=task.reason,
        message=message,
        last_transition_time=context.now,
        observed_generation=context.training.generation,
    )
