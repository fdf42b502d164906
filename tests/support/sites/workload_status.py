"""The status of a workload, as the agent reads it."""

from datetime import UTC, datetime

from fedoperator.rounds.observed import AttemptKey, WorkloadStatus
from fedtrain.contract import Role

CHILD = WorkloadStatus(
    key=AttemptKey(Role.TRAIN, 3, "north", 1),
    name="work",
    created_at=datetime(2026, 1, 1, tzinfo=UTC),
)
