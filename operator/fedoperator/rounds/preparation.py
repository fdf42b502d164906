"""Prepares the participants' folders on the exchange volume, and the hub, which gives tasks to
resident pods. The task `prepare` creates the participants' folders; in a training with resident
pods, the pod of this task stays as the hub. While a participant's folder or the hub of resident
pods is missing, no new pod starts a participant's script, and no round begins. After a participant
is added, all retries wait for the task `prepare`."""

import hashlib
from collections.abc import Collection, Iterable

from fedoperator.api.base import timestamp
from fedoperator.api.round import Assignment, Record
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.rounds import fetching, resident, retry
from fedoperator.rounds.context import Context
from fedtrain.contract import Role


def folders(spec: TrainingSpec) -> str:
    """A digest of the names of all participants."""
    return hashlib.sha256("/".join(sorted(s.name for s in spec.parties)).encode()).hexdigest()[:16]


def has_folders(training: Training, records: Iterable[Record]) -> bool:
    """Whether every participant of the spec has its folder on the exchange volume."""
    status = training.status
    made = {status.prepared_generation}
    for record in records:
        prepare = record.status.prepare
        if prepare is not None and prepare.state == "Reported":
            made.add(record.status.prepare_generation)
    return status.folders == folders(training.spec) or training.generation in made


def is_done(context: Context, records: Collection[Record]) -> bool:
    """Whether pods that run participants' scripts may start."""
    return _is_ready(context, records) and not fetching.is_missing(context.training, records)


def _is_ready(context: Context, records: Iterable[Record]) -> bool:
    return context.has_hub and has_folders(context.training, records)


def asked_for(context: Context, record: Record, records: Collection[Record]) -> Record:
    """Add a new task `prepare` to a round's record, unless such a task is unfinished or the
    training is suspended. If only the base model is missing, add the task `fetch` instead."""
    if _is_ready(context, records) and not context.training.spec.suspend:
        return fetching.request(record, forgotten(context, Role.FETCH, record.spec.round))
    tasks = [r.status.prepare for r in records]
    if context.training.spec.suspend or any(task is not None and task.is_open for task in tasks):
        return record
    prepare = record.status.prepare
    again = Assignment() if prepare is None else retry.invited_again(prepare)
    # If the hub of resident pods is gone, wait before the next `prepare`, unless the spec was
    # edited.
    if prepare is not None and not context.has_hub and not context.edited:
        wait = timestamp(context.now + retry.backoff(prepare.attempt))
        again = prepare.becomes("Retrying", not_before=wait)
    return record.with_status(prepare=again, prepare_generation=context.training.generation)


def forgotten(context: Context, role: Role, number: int) -> Assignment | None:
    """The last preparation or aggregation of a round whose record was deleted by hand. The result
    of a task from a deleted record does not count, because only that record named the task's
    folders or updates."""
    which = (role, number, resident.HUB)  # ignore participants that falsely report an aggregation
    attempts = [i.attempt for i in context.children if (i.role, i.round, i.participant) == which]
    return Assignment(state="Dropped", attempt=max(attempts)) if attempts else None
