"""Prepares the participants' folders on the exchange volume, and the hub.

The task `prepare` creates the folders; with resident pods, its pod then stays on as the hub. While
a folder or the hub is missing, such as after a participant was added, no round begins and no new
pod runs a participant's script, not even for a retry.
"""

import hashlib
from collections.abc import Collection, Iterable

from fedoperator.api.base import truncate_time
from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.rounds.attempts import retry
from fedoperator.rounds.context import Context
from fedoperator.rounds.model import dead_hub, model_fetch
from fedoperator.rounds.observed import HUB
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
    """Add the task `prepare` to a round, unless one is open or the training is suspended. If only
    the base model is missing, add the task `fetch` instead."""
    if _is_ready(context, rounds) and not context.spec.suspend:
        return model_fetch.request(rnd, find_orphan(context, Role.FETCH, rnd.spec.round))
    tasks = [r.status.prepare for r in rounds]
    if context.spec.suspend or any(task is not None and task.is_open for task in tasks):
        return rnd
    rnd = dead_hub.record_failure(context, rnd)
    prepare = rnd.status.prepare
    again = TaskStatus() if prepare is None else retry.reinvite(prepare)
    # If the hub is gone, back off before the next `prepare`, unless the spec was edited.
    if prepare is not None and not context.has_hub and not context.spec_changed:
        wait = truncate_time(context.now + retry.backoff(prepare.attempt))
        again = prepare.with_state("Retrying", not_before=wait)
    return rnd.with_status(prepare=again, prepare_generation=context.training.generation)


def find_orphan(context: Context, role: Role, number: int) -> TaskStatus | None:
    """The last attempt at a task of a round that somebody deleted. Its result does not count,
    because only the deleted round named its folders or updates."""
    which = (role, number, HUB)  # ignore participants that falsely report an aggregation
    attempts = [i.attempt for i in context.workloads if (i.role, i.round, i.participant) == which]
    return TaskStatus(state="Dropped", attempt=max(attempts)) if attempts else None
