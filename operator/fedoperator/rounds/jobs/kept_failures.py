"""Keeps each participant's last failed Job for as long as the training exists, for its log.

The choice depends only on the list of Jobs. A Job is given up only if the list has a later failure,
so neither a crash nor a stale list can lose the last one. A site applies `has_log` to its own.
"""

from collections.abc import Iterable

from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.observed import AttemptKey, Failure, WorkloadState, WorkloadStatus


def select(spec: TrainingSpec, jobs: Iterable[WorkloadStatus]) -> set[AttemptKey]:
    """The last failed Job of each participant's script, of each opener, and of the coordinator."""
    failed = sorted((job for job in jobs if _is_worth_keeping(spec, job)), key=_order)
    return set({job.key.resident: job.key for job in failed}.values())


def has_log(job: WorkloadStatus) -> bool:
    """Whether it has failed, other than by an eviction or a lost node, which leave no log."""
    return (
        job.state is WorkloadState.FAILED and job.failure is not Failure.FREE and not job.deleting
    )


def _is_worth_keeping(spec: TrainingSpec, job: WorkloadStatus) -> bool:
    if not has_log(job):
        return False
    # Even a finished pod keeps its claims from being deleted.
    return not job.key.participant or spec.party(job.key.participant) is not None


def _order(job: WorkloadStatus) -> tuple[object, ...]:
    """A resident Job is named after its first task, so the time counts before the round."""
    return job.ended_at or job.created_at, job.key.round, job.key.attempt, job.key.role
