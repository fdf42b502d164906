"""The output of `decide`: what the operator writes next for a training.

The operator and `fedtrain run` write the rounds first, then the training's status, and then create
and delete Jobs. A crash between any two writes is safe (tests/rounds/test_crashes.py).
"""

from dataclasses import dataclass
from datetime import datetime

from fedoperator.api.round import FederatedRound
from fedoperator.api.status import TrainingStatus
from fedoperator.rounds.observed import AttemptKey, WorkloadStatus
from fedoperator.rounds.workloads import Workload


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """A Kubernetes event, emitted after the status is written. `cause` is the part of its message
    that says why a participant failed."""

    reason: str
    message: str
    warning: bool = False
    cause: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What the operator writes next for a training.

    Attributes:
        rounds: the FederatedRounds that are new (without a resource_version) or changed.
        dispatch: all tasks that the hub sends to resident pods, except the first of each Job.
        uploads: the participants' tasks whose output the hub accepts, if it serves the volume.
            Two attempts of one task stand for all attempts from one to the other.
        idle_timeout: seconds without a task after which the hub stops a resident pod.
        shutdown: whether the hub stops all resident pods.
        prune_before: the oldest round to keep, as spec.history requires.
        wake_at: when to reconcile again, even without a watch event.
    """

    status: TrainingStatus
    rounds: tuple[FederatedRound, ...] = ()
    create: tuple[Workload, ...] = ()
    delete: tuple[WorkloadStatus, ...] = ()
    dispatch: tuple[Workload, ...] = ()
    uploads: tuple[AttemptKey, ...] = ()
    idle_timeout: float | None = None
    shutdown: bool = False
    prune_before: int | None = None
    events: tuple[Event, ...] = ()
    wake_at: datetime | None = None
