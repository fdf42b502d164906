"""The operator's memory of a training between two reconciliations; after a restart the operator
reads all objects again."""

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from fedoperator.api.round import Record
from fedoperator.api.training import Training
from fedoperator.cluster.troubles import Troubles
from fedoperator.cluster.workqueue import RESYNC

FRESH = timedelta(seconds=0.8 * RESYNC)
"""Time for which the operator relies on its memory of objects that only the operator writes. FRESH
is shorter than the time between two resyncs, so each resync reads all objects again and repairs
manual changes."""


@dataclass(slots=True)
class Known:
    """The operator's memory of the training with the uid `uid`. asked_at: when the operator last
    read all objects of the training."""

    uid: str
    asked_at: datetime
    troubles: Troubles = field(default_factory=Troubles)
    forgotten: int = 0
    """Number of the round before which all FederatedRounds are known to be deleted."""

    records: tuple[Record, ...] = ()
    """The training's FederatedRounds after the operator's last writes, in order of round; empty if
    a write failed."""

    version: str = ""
    """The training's resourceVersion after the operator's last writes. The training's current
    resourceVersion usually differs if another operator has held the lease meanwhile."""

    shared: set[tuple[str, str]] = field(default_factory=set)
    """Kind and name of the objects that the training's Jobs share and that are known to exist."""

    kept: set[str] = field(default_factory=set)
    """Uids of Jobs whose deletion was refused; the operator tries again when it next reads all
    objects."""

    gone: set[str] = field(default_factory=set)
    """Names under which `outdated` has found no Job of the training. Without this memory, a full
    quota would make each reconciliation read these names again."""

    def recalled(self, training: Training, now: datetime) -> tuple[Record, ...]:
        """The remembered FederatedRounds; empty if they are old or the training has changed.

        This method also forgets the FederatedRounds. A successful commit stores them again.
        """
        records, self.records = self.records, ()
        if abs(now - self.asked_at) >= FRESH:
            self.asked_at = now
            self.shared.clear()
            self.kept.clear()
            self.gone.clear()
            return ()
        return records if training.resource_version == self.version else ()
