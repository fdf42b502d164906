"""The status of a workload, as the agent reads it."""

from datetime import UTC, datetime

from fedoperator.rounds.observed import Child, Identity
from fedtrain.contract import Role

CHILD = Child(
    identity=Identity(Role.TRAIN, 3, "north", 1),
    name="work",
    created_at=datetime(2026, 1, 1, tzinfo=UTC),
)
