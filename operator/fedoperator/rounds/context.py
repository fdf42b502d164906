"""The inputs that `decide` passes to every step of one reconciliation."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

from fedoperator.api.site import SiteStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.pauses import Pause, find_end
from fedoperator.rounds.observed import (
    HUB,
    AttemptKey,
    Problem,
    ResidentJob,
    WorkloadState,
    WorkloadStatus,
)
from fedtrain.contract import Role

MAX_BACKOFF = timedelta(minutes=5)


@dataclass(frozen=True, slots=True)
class Context:
    """What one reconciliation knows, apart from the rounds themselves.

    Attributes:
        workloads: the status of each attempt that has a Job or a hub report.
        resident_jobs: the Jobs of resident pods and of the hub, by `AttemptKey.resident`.
        prepared: whether the folders, the base model and any hub are ready for participants.
        watching_since, pauses, restarted_at, sites: as in `Observed`.
        has_queue: whether Kueue manages any Job in this cluster.
        is_room_taken: whether a participant's Job runs in this cluster, and will free resources.
        last_hub: the newest of the hubs' Jobs, also if it has ended.
        in_line: the roles and participants that `fedtrain run` will start once others have ended.
    """

    training: Training
    workloads: Mapping[AttemptKey, WorkloadStatus]
    problems: Mapping[str, Problem]
    now: datetime
    resident_jobs: Mapping[str, ResidentJob] = field(default_factory=dict)
    prepared: bool = False
    watching_since: datetime | None = None
    pauses: tuple[Pause, ...] = ()
    restarted_at: datetime | None = None
    sites: Mapping[str, SiteStatus] | None = None
    has_queue: bool = False
    is_room_taken: bool = False
    last_hub: WorkloadStatus | None = None
    in_line: frozenset[tuple[Role, str]] = frozenset()

    @property
    def spec(self) -> TrainingSpec:
        return self.training.spec

    @property
    def has_hub(self) -> bool:
        """Whether the hub's Job exists, or the training needs no hub."""
        return not self.spec.has_hub or HUB in self.resident_jobs

    @property
    def awaits_hub(self) -> bool:
        """Whether the training needs a hub, and none is running."""
        hub = self.resident_jobs.get(HUB)
        return not self.has_hub or (hub is not None and hub.job.state is not WorkloadState.READY)

    @property
    def spec_changed(self) -> bool:
        """Whether the spec changed since the last reconciliation; a change ends every back-off."""
        return self.training.generation != self.training.status.observed_generation

    def find_job(self, role: Role, number: int, task: TaskStatus) -> WorkloadStatus | None:
        """The workload of a task's current attempt in round `number`."""
        return self.workloads.get(AttemptKey(role, number, task.name, task.attempt))

    def find_site_job(self, role: Role, number: int, task: TaskStatus) -> WorkloadStatus | None:
        """That workload, if the task is at a site."""
        job = self.find_job(role, number, task)
        return job if job is not None and job.at_site else None

    def find_result(self, role: Role, number: int, task: TaskStatus) -> Mapping[str, Any]:
        """What that workload reported, which may be nothing."""
        job = self.find_job(role, number, task)
        return (job.result if job is not None else None) or {}

    def find_problem(self, name: str, key: AttemptKey) -> Problem | None:
        """Why a workload has no pods: its Job was rejected, or its resident pods are not ready."""
        resident = self.resident_jobs.get(key.resident)
        return self.problems.get(name) or (resident.job.problem if resident is not None else None)

    def is_past(self, moment: datetime | None) -> bool:
        """Whether the back-off until `moment` is over. An operator whose clock was fast may have
        written a moment that is too late."""
        if moment is None or self.spec_changed:
            return True
        return self.now >= moment or moment - self.now > MAX_BACKOFF

    def find_end(self, start: datetime, limit: timedelta) -> datetime:
        """When a time limit ends. Use this instead of `start + limit`, which would count pauses."""
        return find_end(start, limit, self.pauses)

    def find_local_end(self, start: datetime, limit: timedelta) -> datetime:
        """The same for a task that is not at a site. Its process ends with `fedtrain run`, so it
        needs its whole time again after a restart."""
        return self.find_end(max(start, self.restarted_at or start), limit)

    def clamp(self, moment: datetime | None) -> datetime:
        """`moment`, or now if it is None or (because another operator's clock ran ahead) later."""
        return self.now if moment is None else min(moment, self.now)
