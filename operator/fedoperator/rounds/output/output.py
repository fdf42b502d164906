"""Writes the final model to the claim of spec.output, after the rounds have succeeded.

From then on status.output exists, and the rounds are final: trainers stop, sites get their model,
and only the task `output` of the last round is left. The training succeeds when that task has.
"""

from fedoperator.api.round import FederatedRound
from fedoperator.api.status import OutputStatus, TrainingStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.rounds.attempts import retry
from fedoperator.rounds.context import Context
from fedoperator.rounds.jobs import job_results, task_transitions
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
