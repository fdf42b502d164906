"""Keeps each participant's last failed Job for as long as the training exists, for its log.

The choice depends only on the list of Jobs. A Job is given up only if the list has a later failure,
so neither a crash nor a stale list can lose the last one. A site keeps its own Job for as long as
the coordinator has the one that offered it, which `resident_pods.stays_at_site` may cut short.
"""

from collections.abc import Iterable

from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.observed import AttemptKey, Failure, WorkloadState, WorkloadStatus


def select(spec: TrainingSpec, jobs: Iterable[WorkloadStatus]) -> set[AttemptKey]:
    """The last failed Job of each participant's script, of each opener, and of the coordinator."""
    failed = sorted((job for job in jobs if _is_worth_keeping(spec, job)), key=_order)
    return set({job.key.resident: job.key for job in failed}.values())


def _is_worth_keeping(spec: TrainingSpec, job: WorkloadStatus) -> bool:
    # An eviction or a lost node leaves no log, and is not the participant's fault.
    if job.state is not WorkloadState.FAILED or job.failure is Failure.FREE or job.deleting:
        return False
    # Even a finished pod keeps its claims from being deleted.
    return not job.key.participant or spec.party(job.key.participant) is not None


def _order(job: WorkloadStatus) -> tuple[object, ...]:
    """A resident Job is named after its first task, so the time counts before the round."""
    return job.ended_at or job.created_at, job.key.round, job.key.attempt, job.key.role
