"""The operator's memory of a training between two reconciliations; after a restart the operator
reads all objects again."""

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.controller.create_backoff import CreateBackoff
from fedoperator.controller.work_queue import RESYNC_PERIOD

TTL = timedelta(seconds=0.8 * RESYNC_PERIOD)
"""Time for which the operator relies on its memory of objects that only the operator writes. FRESH
is shorter than the time between two resyncs, so each resync reads all objects again and repairs
manual changes."""


@dataclass(slots=True)
class TrainingCache:
    """The operator's memory of the training with the uid `uid`. asked_at: when the operator last
    read all objects of the training."""

    uid: str
    refreshed_at: datetime
    create_backoff: CreateBackoff = field(default_factory=CreateBackoff)
    pruned_before: int = 0
    """Number of the round before which all FederatedRounds are known to be deleted."""

    rounds: tuple[FederatedRound, ...] = ()
    """The training's FederatedRounds after the operator's last writes, in order of round; empty if
    a write failed."""

    version: str = ""
    """The training's resourceVersion after the operator's last writes. The training's current
    resourceVersion usually differs if another operator has held the lease meanwhile."""

    shared_objects: set[tuple[str, str]] = field(default_factory=set)
    """Kind and name of the objects that the training's Jobs share and that are known to exist."""

    undeletable_jobs: set[str] = field(default_factory=set)
    """Uids of Jobs whose deletion was refused; the operator tries again when it next reads all
    objects."""

    missing_jobs: set[str] = field(default_factory=set)
    """Names under which `outdated` has found no Job of the training. Without this memory, a full
    quota would make each reconciliation read these names again."""

    def take_rounds(self, training: Training, now: datetime) -> tuple[FederatedRound, ...]:
        """The remembered FederatedRounds; empty if they are old or the training has changed.

        This method also forgets the FederatedRounds. A successful commit stores them again.
        """
        records, self.rounds = self.rounds, ()
        if abs(now - self.refreshed_at) >= TTL:
            self.refreshed_at = now
            self.shared_objects.clear()
            self.undeletable_jobs.clear()
            self.missing_jobs.clear()
            return ()
        return records if training.resource_version == self.version else ()
