"""Defines the plan that `decide` returns: what the operator writes next for a training. The
operator and `fedtrain run` first write the rounds' records, then the training's status, then they
create and delete Jobs. A crash of the operator between any two writes is safe
(tests/rounds/test_crashes.py)."""

from dataclasses import dataclass
from datetime import datetime

from fedoperator.api.round import FederatedRound
from fedoperator.api.status import TrainingStatus
from fedoperator.rounds.observed import WorkloadStatus
from fedoperator.rounds.workloads import Workload


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """A Kubernetes event about the training; the operator emits the event after it has written the
    training's status.
    cause: the part of the event's message that says why a participant failed."""

    reason: str
    message: str
    warning: bool = False
    cause: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What the operator writes next for a training. wake_at: when the operator must reconcile the
    training again, even without a watch event. records: the FederatedRounds that are new
    (resource_version "") or changed. forget_before: the oldest round whose record stays;
    spec.history limits the number of records. handed: the workloads that the hub sends to resident
    pods; every plan has the complete list, without the first task of each Job, which comes with the
    Job. idle_timeout: seconds without a task after which the hub tells a resident pod to stop.
    over: whether the hub tells all resident pods to stop."""

    status: TrainingStatus
    rounds: tuple[FederatedRound, ...] = ()
    create: tuple[Workload, ...] = ()
    delete: tuple[WorkloadStatus, ...] = ()
    dispatch: tuple[Workload, ...] = ()
    idle_timeout: float | None = None
    shutdown: bool = False
    prune_before: int | None = None
    events: tuple[Event, ...] = ()
    wake_at: datetime | None = None
