"""Writes the final model to the claim of spec.output, after the rounds have succeeded.

From then on status.output exists, and the rounds are final: trainers stop, sites get their model,
and only the task `output` of the last round is left. The training succeeds when that task has.
"""

from dataclasses import replace

from fedoperator.api.round import FederatedRound, TaskStatus
from fedoperator.api.status import OutputStatus, Phase, TrainingStatus
from fedoperator.rounds import job_results, retry, task_transitions, training_status
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import QUEUED, Problem
from fedtrain.contract import Role


def begin(context: Context, succeeded: TrainingStatus) -> TrainingStatus:
    """Hold back the success of the rounds, until the output is written."""
    end = {"reason": succeeded.reason, "message": succeeded.message}
    return succeeded.replace(output=OutputStatus(started_at=context.now, **end))


def advance(context: Context, rnd: FederatedRound) -> FederatedRound:
    """Add the task to the last round, or bring it up to date."""
    task = rnd.status.output
    if context.spec.output is None:
        if task is not None and task.is_open:
            task = task.with_state("Dropped", "Removed", "spec.output was removed")
        return rnd.with_status(output=task)
    if task is None:
        task = TaskStatus()
    elif rnd.spec.round == 0 and context.training.status.output is None:
        task = retry.reinvite(task)  # so far it was the check, which writes nothing
    elif context.spec_changed:
        # The earlier attempt may write to another place. If it does not, this one finds its files.
        task = retry.next_attempt(task)
    task = job_results.update_task(context, Role.OUTPUT, rnd.spec.round, task)
    task = task_transitions.advance_task(context, Role.OUTPUT, task)
    return job_results.explain_pending(context, rnd.with_status(output=task))


def build_status(context: Context, status: TrainingStatus, rnd: FederatedRound) -> TrainingStatus:
    """The status of a training whose rounds have succeeded, given the result of `advance`."""
    known, wanted, task = status.output, context.spec.output, rnd.status.output
    assert known is not None, "the output has begun"
    success = Problem(reason=known.reason, message=known.message)
    if wanted is None or task is None:
        return training_status.set_phase(context, status.replace(output=None), "Succeeded", success)
    known = known.replace(claim_name=wanted.claim_name, path=context.training.output_path)
    phase, problem = _determine_phase(context, task, known, success)
    return training_status.set_phase(context, status.replace(output=known), phase, problem)


def _determine_phase(
    context: Context, task: TaskStatus, known: OutputStatus, success: Problem
) -> tuple[Phase, Problem]:
    place = f"the folder {known.path} of the claim {known.claim_name}"
    if task.state == "Reported":
        return "Succeeded", replace(success, message=f"{success.message}; the model is in {place}")
    if context.spec.suspend:
        return "Suspended", training_status.SUSPENDED
    if (problem := training_status.find_obstacle(context.training, Role.OUTPUT, task)) is not None:
        return "Blocked", replace(problem, message=f"spec.output: {problem.message}")
    if task.reason == QUEUED:
        return "Exporting", Problem(reason=QUEUED, message=task.message)
    return "Exporting", Problem(reason="", message=f"writing the model to {place}")
