"""Stops retrying the initial model when its GPUs keep failing to communicate.

The task `init` is otherwise retried without limit, and each attempt holds all of a participant's
GPUs. A participant's later tasks follow spec.retries and the quorum instead.
"""

from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.attempts import last_failure, retry
from fedoperator.rounds.context import Context
from fedoperator.rounds.model import initial_model
from fedoperator.rounds.observed import Failure, Problem
from fedtrain.contract import Role

REASON = "NCCLFailed"
MAX_FAILURES = 3


def record_failure(
    context: Context, task: TaskStatus, failure: Failure, problem: Problem
) -> TaskStatus:
    """Record a failure of `init` with `REASON`, and count only those that came in a row."""
    spec = context.spec
    before = last_failure.read(task, spec.by_name).reason
    # A broken link between nodes can give either reason, and an eviction says nothing.
    if before not in (REASON, "PeersLost") and task.failure != Failure.FREE:
        task = task.replace(failures=0)
    task = retry.record_failure(task, Role.INIT, failure, problem, spec.retries, context.now)
    return task.replace(not_before=context.now) if has_given_up(spec, task) else task


def has_given_up(spec: TrainingSpec, init: TaskStatus) -> bool:
    """Whether the task gets no further attempt by itself. If participants take turns, each of them
    gets all of its attempts first."""
    turns = len(spec.participants) if initial_model.takes_turns(spec) else 1
    is_waiting = init.state == "Retrying" and init.reason == REASON
    return is_waiting and init.failures >= MAX_FAILURES * turns


def resume(context: Context, init: TaskStatus) -> TaskStatus:
    """Try again after an edit of the spec. A restart is worth one attempt, because that is how
    the user of `fedtrain run` says that the machine is repaired."""
    if context.spec_changed:
        return retry.reinvite(init)
    since, failed_at = context.watching_since, init.not_before
    has_restarted = since is not None and failed_at is not None and failed_at < since
    return retry.next_attempt(init) if has_restarted else init


def describe_way_out(spec: TrainingSpec, init: TaskStatus) -> str:
    """What to add to the message of a training that waits for its initial model."""
    if not has_given_up(spec, init):
        return initial_model.describe_way_out(spec)
    return (
        f"; after {init.failures} failures the GPUs are released, and nothing is retried. To "
        "try again, suspend the training, repair the node or change trainer.env, and resume it"
    )
