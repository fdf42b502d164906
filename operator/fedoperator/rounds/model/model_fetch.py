"""Fetches the base model of `spec.model.base.hub`, once the training's folders exist.

No participant's pod starts before status.base has the model's commit and digest. `fedtrain run`
fetches the model itself and sets status.base beforehand, so only a cluster has this task.
"""

import re
from collections.abc import Iterable

from fedoperator.api.round import FederatedRound
from fedoperator.api.status import FetchedModel
from fedoperator.api.task_status import FetchStatus, TaskStatus
from fedoperator.api.training import Training
from fedoperator.rounds.attempts import retry
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import RESULT_LOST, Failure, Problem
from fedtrain.contract import Role


def find_base(training: Training, rounds: Iterable[FederatedRound]) -> FetchedModel | None:
    """The fetched model. The one in the training's status is never replaced."""
    name = training.spec.model.hub
    if name is None or training.status.base is not None:
        return training.status.base
    for task in (rnd.status.fetch for rnd in rounds):
        if task is not None and task.commit is not None and task.digest is not None:
            return FetchedModel(
                hub=name,
                commit=task.commit,
                digest=task.digest,
                size=task.size,
                has_later_files=task.has_later_files,
            )
    return None


def is_missing(training: Training, rounds: Iterable[FederatedRound]) -> bool:
    """Whether the training names a model on the hub that is not fetched yet."""
    return training.spec.model.hub is not None and find_base(training, rounds) is None


def request(rnd: FederatedRound, orphan: TaskStatus | None) -> FederatedRound:
    """Add the task `fetch` to a round, unless it has one. `orphan` is the last attempt that still
    has a Job, if somebody deleted the round."""
    if rnd.status.fetch is not None:
        return rnd
    return rnd.with_status(fetch=FetchStatus(attempt=orphan.attempt + 1 if orphan else 1))


def record_commit(context: Context, rnd: FederatedRound) -> FederatedRound:
    """Add the commit to a fetch that has just succeeded, or retry it if its result is lost."""
    task = rnd.status.fetch
    if task is None or task.state != "Reported" or task.commit is not None:
        return rnd
    job = context.find_job(Role.FETCH, rnd.spec.round, task)
    result = context.find_result(Role.FETCH, rnd.spec.round, task)
    commit, later = result.get("commit"), result.get("has_later_files") is True or None
    if task.digest is not None and isinstance(commit, str) and re.fullmatch("[0-9a-f]{40}", commit):
        return rnd.with_status(fetch=task.replace(commit=commit, has_later_files=later))
    lost, retries = (job and job.problem) or RESULT_LOST, context.spec.retries
    again = retry.record_failure(task, Role.FETCH, Failure.FREE, lost, retries, context.now)
    return rnd.with_status(fetch=again)


def describe_wait(training: Training, rnd: FederatedRound) -> Problem | None:
    """What the training's status says while the model is being fetched."""
    if rnd.status.fetch is None or not rnd.status.fetch.is_open:
        return None
    return Problem(reason="Fetching", message=f"fetching the base model {training.spec.model.hub}")


def describe_way_out(training: Training, task: TaskStatus) -> str:
    """How to do without a hub that cannot be reached, to append to the message of the fetch."""
    base = training.spec.model.base
    if base is None or task.reason != "FetchFailed":
        return ""
    revision = f" --revision {base.revision}" if base.revision else ""
    claim, where = f"{training.name}-base", f"-n {training.namespace}"
    return (
        f". To do without the Hub, run `hf download {base.hub}{revision} --local-dir base` where "
        f"you can reach it, set spec.model.base.claimName to {claim} in place of the other fields "
        f"of base, and start again with `kubectl delete fedt {training.name} {where}` and "
        f"`fedtrain apply FILE {where} --claim {claim}=base`"
    ) + ("; each site then needs its own copy of the model" if training.spec.has_sites else "")
