"""The settings for how models and updates are exchanged, and which models are kept."""

from typing import Annotated, Literal

from pydantic import Field

from fedoperator.api.base import AS_SET, Model, Rule
from fedoperator.api.field_types import MetricName, ObjectName, Quantity

Pattern = Annotated[str, Field(min_length=1, max_length=253, title="pattern of names")]
Patterns = Annotated[list[Pattern], Field(min_length=1, max_length=64)]
Access = Literal["Served", "Mounted"]
AccessModes = Annotated[
    list[Literal["ReadWriteOnce", "ReadWriteMany", "ReadWriteOncePod"]],
    Field(min_length=1, max_length=3, json_schema_extra=AS_SET),
]


class Exchange(Model):
    """The shared volume for models and updates, and which tensors are exchanged. Name an existing
    PersistentVolumeClaim, or give the size of a new one."""

    rules = (
        Rule(
            cel="has(self.claimName) != has(self.size)",
            check=lambda exchange: (exchange.claim_name is None) != (exchange.size is None),
            message="set either claimName (existing claim) or size (new claim)",
        ),
    )

    claim_name: ObjectName | None = None
    """Name of an existing PersistentVolumeClaim."""

    size: Quantity | None = None
    """Size of the claim to create. The claim outlives the training, because it holds the model."""

    storage_class_name: ObjectName | None = None
    """Storage class of the claim to create. Defaults to the cluster's default storage class."""

    access: Access | None = None
    """Served: participants copy their files from the hub, so any disk works across nodes. Mounted:
    they mount the claim. Default: Served, unless you set claimName, storageClassName or
    accessModes, a trainer has several nodes, or a participant has no scratch for a base model."""

    access_modes: AccessModes | None = None
    """Access modes of the claim to create. Default: ReadWriteOnce if it is served, and otherwise
    ReadWriteMany. Mounting a ReadWriteOnce claim keeps all pods on one node."""

    include: Patterns | None = None
    """Patterns (*, ?, [abc]) for the names of the tensors to exchange. Other tensors stay with each
    participant and never reach the exchange volume. By default, all tensors are exchanged."""

    exclude: Patterns | None = None
    """Patterns for tensors that stay with each participant even if `include` matches them."""

    @property
    def has_local_layers(self) -> bool:
        return self.include is not None or self.exclude is not None

    @property
    def is_served(self) -> bool:
        """Whether the hub serves the volume. `Training.with_pins` fills in the default."""
        return self.access == "Served"

    def claim_for(self, training: str) -> str:
        """Name of the exchange volume's claim, whether the user or the operator created it."""
        return self.claim_name or f"{training}-exchange"


MOST_KEPT = 10000


class Keep(Model):
    """How many global models and updates stay on the exchange volume; older ones are deleted."""

    last: Annotated[int, Field(ge=2, le=MOST_KEPT)] = 3
    """Number of latest global models to keep. It is at least 2, because participants may still be
    evaluating the previous one."""

    updates: Annotated[int, Field(ge=1, le=10000)] = 1
    """Number of latest rounds whose update files stay on the exchange volume."""

    best: Annotated[int, Field(ge=0, le=100)] = 0
    """Number of best global models to keep, however old they are. With spec.result: Best, at least
    one is kept."""

    metric: MetricName | None = None
    """Metric whose total ranks the best models. By default, they are ranked as in spec.stop."""
