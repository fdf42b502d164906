"""Prepares the participants' folders on the exchange volume, and the hub, which gives tasks to
resident pods. The task `prepare` creates the participants' folders; in a training with resident
pods, the pod of this task stays as the hub. While a participant's folder or the hub of resident
pods is missing, no new pod starts a participant's script, and no round begins. After a participant
is added, all retries wait for the task `prepare`."""

import hashlib
from collections.abc import Collection, Iterable

from fedoperator.api.base import truncate_time
from fedoperator.api.round import FederatedRound, TaskStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.rounds import model_fetch, resident_pods, retry
from fedoperator.rounds.context import Context
from fedtrain.contract import Role


def hash_participants(spec: TrainingSpec) -> str:
    """A digest of the names of all participants."""
    return hashlib.sha256("/".join(sorted(s.name for s in spec.parties)).encode()).hexdigest()[:16]


def has_folders(training: Training, rounds: Iterable[FederatedRound]) -> bool:
    """Whether every participant of the spec has its folder on the exchange volume."""
    status = training.status
    made = {status.prepared_generation}
    for rnd in rounds:
        prepare = rnd.status.prepare
        if prepare is not None and prepare.state == "Reported":
            made.add(rnd.status.prepare_generation)
    return status.folders == hash_participants(training.spec) or training.generation in made


def is_done(context: Context, rounds: Collection[FederatedRound]) -> bool:
    """Whether pods that run participants' scripts may start."""
    return _is_ready(context, rounds) and not model_fetch.is_missing(context.training, rounds)


def _is_ready(context: Context, rounds: Iterable[FederatedRound]) -> bool:
    return context.has_hub and has_folders(context.training, rounds)


def request(
    context: Context, rnd: FederatedRound, rounds: Collection[FederatedRound]
) -> FederatedRound:
    """Add a new task `prepare` to a round's record, unless such a task is unfinished or the
    training is suspended. If only the base model is missing, add the task `fetch` instead."""
    if _is_ready(context, rounds) and not context.training.spec.suspend:
        return model_fetch.request(rnd, find_orphan(context, Role.FETCH, rnd.spec.round))
    tasks = [r.status.prepare for r in rounds]
    if context.training.spec.suspend or any(task is not None and task.is_open for task in tasks):
        return rnd
    prepare = rnd.status.prepare
    again = TaskStatus() if prepare is None else retry.reinvite(prepare)
    # If the hub of resident pods is gone, wait before the next `prepare`, unless the spec was
    # edited.
    if prepare is not None and not context.has_hub and not context.spec_changed:
        wait = truncate_time(context.now + retry.backoff(prepare.attempt))
        again = prepare.with_state("Retrying", not_before=wait)
    return rnd.with_status(prepare=again, prepare_generation=context.training.generation)


def find_orphan(context: Context, role: Role, number: int) -> TaskStatus | None:
    """The last preparation or aggregation of a round whose record was deleted by hand. The result
    of a task from a deleted record does not count, because only that record named the task's
    folders or updates."""
    which = (
        role,
        number,
        resident_pods.HUB,
    )  # ignore participants that falsely report an aggregation
    attempts = [i.attempt for i in context.workloads if (i.role, i.round, i.participant) == which]
    return TaskStatus(state="Dropped", attempt=max(attempts)) if attempts else None
