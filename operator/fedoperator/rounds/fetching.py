"""Has the base model of `spec.model.base.hub` fetched, once the training's folders exist.

No participant's pod starts before status.base has the model's commit and digest. `fedtrain run`
fetches the model itself and sets status.base beforehand, so only a cluster has this task.
"""

import re
from collections.abc import Iterable

from fedoperator.api.round import Assignment, Fetch, Record
from fedoperator.api.status import FetchedModel
from fedoperator.api.training import Training
from fedoperator.rounds import retry
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import Failure, Identity, Trouble
from fedtrain.contract import Role

_LOST = Trouble(reason="ResultLost", message="the pod's result was lost; tried again")


def find_base(training: Training, records: Iterable[Record]) -> FetchedModel | None:
    """The fetched model. The one in the training's status is never replaced."""
    name = training.spec.model.hub
    if name is None or training.status.base is not None:
        return training.status.base
    for task in (record.status.fetch for record in records):
        if task is not None and task.commit is not None and task.digest is not None:
            return FetchedModel(hub=name, commit=task.commit, digest=task.digest)
    return None


def is_missing(training: Training, records: Iterable[Record]) -> bool:
    """Whether the training names a model on the hub that is not fetched yet."""
    return training.spec.model.hub is not None and find_base(training, records) is None


def request(record: Record, forgotten: Assignment | None) -> Record:
    """Add the task `fetch` to a round's record, unless it has one.

    forgotten: the last attempt that still has a Job, if somebody has deleted the record.
    """
    if record.status.fetch is not None:
        return record
    return record.with_status(fetch=Fetch(attempt=forgotten.attempt + 1 if forgotten else 1))


def record_commit(context: Context, record: Record) -> Record:
    """Add the commit to a fetch that has just succeeded, or retry it if its result is lost."""
    task = record.status.fetch
    if task is None or task.state != "Reported" or task.commit is not None:
        return record
    child = context.children.get(Identity(Role.FETCH, record.spec.round, "", task.attempt))
    commit = (child.result or {}).get("commit") if child is not None else None
    if task.digest is not None and isinstance(commit, str) and re.fullmatch("[0-9a-f]{40}", commit):
        return record.with_status(fetch=task.model_copy(update={"commit": commit}))
    lost, retries = (child and child.trouble) or _LOST, context.training.spec.retries
    again = retry.after_failure(task, Role.FETCH, Failure.FREE, lost, retries, context.now)
    return record.with_status(fetch=again)


def describe_wait(training: Training, record: Record) -> Trouble | None:
    """What the training's status says while the model is being fetched."""
    if record.status.fetch is None or not record.status.fetch.is_open:
        return None
    return Trouble(reason="Fetching", message=f"fetching the base model {training.spec.model.hub}")
