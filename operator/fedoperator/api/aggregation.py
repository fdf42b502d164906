"""spec.aggregation and spec.compression: how updates are combined, and how they are encoded."""

from typing import Annotated, Literal

from pydantic import Field

from fedoperator.api.base import Model, Rule
from fedoperator.api.trainer import Resources
from fedtrain.contract import CodecSettings

INT8_BLOCKS = [64, 128, 256, 512, 1024, 2048, 4096]
TOPK_BLOCKS = (1024, 65536)


class Aggregation(Model):
    """Pods, precision and resources of the aggregator, which makes the global model."""

    shards: Annotated[int, Field(ge=1, le=64, title="number of shards")] = 1
    """Number of pods that share one aggregation. Each pod aggregates whole tensors, so the result
    does not depend on their number. A change takes effect at the next aggregation."""

    precision: Literal["Float32", "Float64", "Exact"] = "Float32"
    """Precision of the aggregator's sums over the updates. Float32: partial sums in single
    precision, with an error below 3e-7. Float64: sums in double precision, slower than Float32.
    Exact: sums in fixed point, with the same bits for any order and grouping of the updates. Exact
    works only with strategies that add up updates."""

    resources: Resources | None = None
    """Resources of the pods that run fedtrain's own code, to aggregate updates, prepare the
    exchange volume or import a model. By default they request 100m CPU and 256Mi memory, with no
    limits."""


class Compression(Model):
    """How participants encode their updates for the aggregator; fp32 if left out."""

    rules = (
        Rule(
            field="block",
            cel="!has(self.block) || self.codec != 'BFloat16'",
            check=lambda compression: compression.block is None or compression.codec != "BFloat16",
            message="is not a parameter of BFloat16, which has none; remove it",
        ),
        Rule(
            field="fraction",
            cel="!has(self.fraction) || self.codec == 'TopK'",
            check=lambda compression: compression.fraction is None or compression.codec == "TopK",
            message="is not a parameter of {0}; remove it, or set codec to TopK",
            values=("self.codec",),
        ),
        Rule(
            field="block",
            cel=f"!has(self.block) || self.codec != 'Int8' || self.block in {INT8_BLOCKS}",
            check=lambda compression: (
                compression.codec != "Int8" or (compression.block or 256) in INT8_BLOCKS
            ),
            message="{0} is not a block size of Int8; use a power of two from 64 to 4096",
            values=("self.block",),
        ),
        Rule(
            field="block",
            cel=f"!has(self.block) || self.codec != 'TopK' || self.block >= {TOPK_BLOCKS[0]}",
            check=lambda compression: (
                compression.codec != "TopK" or (compression.block or 65536) >= TOPK_BLOCKS[0]
            ),
            message="{0} is not a block size of TopK; use 1024 to 65536",
            values=("self.block",),
        ),
    )

    codec: Literal["BFloat16", "Int8", "TopK"]
    """BFloat16: half the size of fp32. Int8: a quarter, as integers with one scale per block. TopK:
    only the largest values of each block; every participant needs a scratch volume. Int8 and TopK
    add the compression error of one update to a later one (error feedback)."""

    block: Annotated[int, Field(ge=INT8_BLOCKS[0], le=TOPK_BLOCKS[1])] | None = None
    """Number of values that are encoded together. Int8 takes a power of two from 64 to 4096
    (default 256), and TopK 1024 to 65536 (default 65536)."""

    fraction: Annotated[float, Field(gt=0, le=1, allow_inf_nan=False)] | None = None
    """TopK: share of the model's values that a participant sends in an update. Default: 0.01."""

    def to_task(self) -> CodecSettings:
        """The codec's name and all its parameters, as a task carries them."""
        if self.codec == "Int8":
            return {"name": "Int8", "block": self.block or INT8_BLOCKS[2]}
        if self.codec == "TopK":
            fraction = 0.01 if self.fraction is None else self.fraction
            return {"name": "TopK", "fraction": fraction, "block": self.block or TOPK_BLOCKS[1]}
        return {"name": self.codec}
