"""The values that `decide` takes: the training's workloads, and the reports of the hub of resident
pods."""

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

from fedtrain.contract import Role

STARTUP_GRACE = timedelta(seconds=30)
"""Time after which the operator reads the pods and events of a Job that is not ready. The status of
a Job does not show that an image cannot be pulled or that a claim is missing."""

SIDECAR_RUNS = "SidecarRuns"
"""The reason that a task shows if its pod's own container has ended while an injected sidecar still
runs."""

SITE_AWAY = "SiteAway"
"""The reason that a task shows if the agent of its site no longer answers; the site's pods may
still run."""


class Failure(enum.StrEnum):
    """The classes of failures; a failure's class decides whether it counts against spec.retries."""

    FREE = "Free"  # An eviction, preemption, drain or full exchange volume has unlimited retries.
    COUNTED = "Counted"  # Most failures, such as a crash of the script, count against spec.retries.
    CONTRACT = "Contract"  # The user's script uses fedtrain wrongly, so a retry would fail, too.
    DATA = "Data"  # A retry cannot repair the participant's data or model.
    VERDICTS = "Verdicts"  # After too many rejected updates, the round's participants train again.


class WorkloadState(enum.StrEnum):
    PENDING = "Pending"
    READY = "Ready"
    SUCCEEDED = "Succeeded"
    FAILED = "Failed"


@dataclass(frozen=True, slots=True)
class AttemptKey:
    """Identifies one attempt at a task."""

    role: Role
    round: int
    participant: str
    attempt: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Why a task or training waits or failed: a CamelCase reason and a message with the remedy."""

    reason: str
    message: str


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkloadStatus:
    """One workload of a training: a Job on a cluster, processes on a laptop. ended_at: when the
    workload ended, or None if it still runs or the time is unknown. trouble: why the workload
    failed or is not ready. result: what the pod reported, or None if the pod's termination message
    is lost. resident: whether the pods stay after their task and take further tasks. made_of: the
    digest of the spec's fields from which the pods were made (`resident_pods.hash_spec`); empty if the
    digest is unknown. queued: whether the Job waits in a queue, or a user has suspended it."""

    key: AttemptKey
    name: str
    uid: str = ""
    state: WorkloadState = WorkloadState.PENDING
    nodes: int = 1
    created_at: datetime
    ended_at: datetime | None = None
    deleting: bool = False
    failure: Failure | None = None
    problem: Problem | None = None
    result: Mapping[str, Any] | None = None
    resident: bool = False
    spec_hash: str = ""
    queued: bool = False

    @property
    def finished(self) -> bool:
        return self.state in (WorkloadState.SUCCEEDED, WorkloadState.FAILED)


@dataclass(frozen=True, slots=True, kw_only=True)
class HubReport:
    """A report of the hub on one task of a resident pod. carrier: the uid of the pod's Job. since:
    when the operator first read the report. expired: whether the hub told the idle pod to stop, and
    the pod still runs 60 s later."""

    key: AttemptKey
    job_uid: str
    state: WorkloadState
    since: datetime
    failure: Failure | None = None
    problem: Problem | None = None
    result: Mapping[str, Any] | None = None
    expired: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Observed:
    """What the operator has read about one training: its workloads, refused Jobs, and the hub's
    reports. troubles: why the API server refused a Job, by the workload's name. heard_since: since
    when the hub's reports on resident pods are complete, or None if they are incomplete."""

    workloads: tuple[WorkloadStatus, ...] = ()
    problems: Mapping[str, Problem] = field(default_factory=dict)
    reports: tuple[HubReport, ...] = ()
    reports_since: datetime | None = None
