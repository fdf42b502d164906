"""Defines the values that `decide` passes to the other modules when the operator reconciles a
training."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from fedoperator.api.training import Training
from fedoperator.rounds import retry
from fedoperator.rounds.observed import AttemptKey, Problem, WorkloadStatus
from fedoperator.rounds.resident_pods import HUB, ResidentJob


@dataclass(frozen=True, slots=True)
class Context:
    """The values that `decide` passes to the functions that it calls in one reconciliation.
    children: the workload of each task that has a Job or a report of the hub. carriers: the Job of
    each participant's resident pods, by the participant's name; the key "" has the hub's Job.
    prepared: whether all participants have folders on the exchange volume, and resident pods have a
    hub."""

    training: Training
    workloads: Mapping[AttemptKey, WorkloadStatus]
    problems: Mapping[str, Problem]
    now: datetime
    resident_jobs: Mapping[str, ResidentJob] = field(default_factory=dict)
    prepared: bool = False

    @property
    def has_hub(self) -> bool:
        """Whether the Job of the hub exists, or the training has no resident pods and needs no
        hub."""
        return self.training.spec.pods != "Resident" or HUB in self.resident_jobs

    @property
    def spec_changed(self) -> bool:
        """Whether the spec changed since the last reconciliation; a change ends every back-off."""
        return self.training.generation != self.training.status.observed_generation

    def find_problem(self, name: str, participant: str) -> Problem | None:
        """Why a workload has no pods: the API server refused its Job, or its resident pods are not
        ready."""
        resident = self.resident_jobs.get(participant)
        return self.problems.get(name) or (resident.job.problem if resident is not None else None)

    def is_past(self, moment: datetime | None) -> bool:
        """Whether the back-off until `moment` is over. An operator whose clock was fast may have
        written a moment that is too late."""
        if moment is None or self.spec_changed:
            return True
        return self.now >= moment or moment - self.now > retry.MAX_BACKOFF

    def clamp(self, moment: datetime | None) -> datetime:
        """`moment`, or the present time if `moment` is None or in the future, as another operator's
        clock may be ahead."""
        return self.now if moment is None else min(moment, self.now)
