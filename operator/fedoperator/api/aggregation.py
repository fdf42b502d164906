"""spec.aggregation and spec.compression: how updates are combined, and how they are encoded."""

from typing import Annotated, Literal

from pydantic import Field

from fedoperator.api.base import ConditionalRule, Model, Rule
from fedoperator.api.trainer import PullSecrets, Resources
from fedtrain.contract import CODECS, INT8_BLOCK_BOUNDS, TOPK_BLOCK_BOUNDS, CodecSettings

INT8_BLOCKS = [
    n for n in range(INT8_BLOCK_BOUNDS[0], INT8_BLOCK_BOUNDS[1] + 1) if n.bit_count() == 1
]

CODECS_WITHOUT_SCRATCH = [name for name, info in CODECS.items() if not info.needs_scratch]
"""The codecs that lose so little that they also work without error feedback."""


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
    exchange volume or import a model. Defaults to the chart's trainingPods.aggregationResources."""

    image: Annotated[str, Field(min_length=1, max_length=512)] | None = None
    """Image with fedtrain and the class of the strategy Custom, which aggregates instead of
    fedtrain's own image. It sees all models and updates of this training. A change takes effect at
    the next aggregation."""

    image_pull_secrets: PullSecrets | None = None
    """Secrets with credentials for the registry of the image."""


_with_codec = ConditionalRule(
    "!has(self.codec) || {}", lambda compression: compression.codec is None
)


def _needs_codec(field: str) -> Rule:
    return Rule(
        field=field,
        cel=f"!has(self.{field}) || has(self.codec)",
        check=lambda given: getattr(given, field) is None or given.codec is not None,
        message="is a parameter of codec, which is missing; remove it, or set codec",
    )


class Compression(Model):
    """How updates and the global model are encoded for transfer; in fp32 if left out."""

    rules = (
        Rule(
            cel="has(self.codec) || has(self.download) || has(self.block) || has(self.fraction)",
            check=lambda compression: bool(compression.to_dict()),
            message="is empty; set codec, download, or both",
        ),
        _needs_codec("block"),
        _needs_codec("fraction"),
        _with_codec(
            "block",
            "!has(self.block) || self.codec in ['Int8', 'TopK']",
            lambda compression: compression.block is None or compression.codec in ("Int8", "TopK"),
            "is not a parameter of {0}, which has none; remove it",
            "self.codec",
        ),
        _with_codec(
            "fraction",
            "!has(self.fraction) || self.codec == 'TopK'",
            lambda compression: compression.fraction is None or compression.codec == "TopK",
            "is not a parameter of {0}; remove it, or set codec to TopK",
            "self.codec",
        ),
        _with_codec(
            "block",
            f"!has(self.block) || self.codec != 'Int8' || self.block in {INT8_BLOCKS}",
            lambda compression: (
                compression.codec != "Int8" or compression.block in (None, *INT8_BLOCKS)
            ),
            "{0} is not a block size of Int8; use a power of two from 64 to 4096",
            "self.block",
        ),
        _with_codec(
            "block",
            f"!has(self.block) || self.codec != 'TopK' || self.block >= {TOPK_BLOCK_BOUNDS[0]}",
            lambda compression: (
                compression.codec != "TopK"
                or (compression.block or CODECS["TopK"].block) >= TOPK_BLOCK_BOUNDS[0]
            ),
            "{0} is not a block size of TopK; use 1024 to 65536",
            "self.block",
        ),
    )

    codec: Literal["BFloat16", "Int8", "Int4", "Int2", "TopK"] | None = None
    """How participants encode their updates; in fp32 (4 bytes per weight) if left out. BFloat16
    takes 2 bytes per weight, Int8 1.02, Int4 0.52 and Int2 0.27, and TopK sends only the largest
    values of each block. All but BFloat16 add the compression error of one update to the next
    (error feedback). Int4, Int2 and TopK need a scratch volume at every participant to store it."""

    block: Annotated[int, Field(ge=INT8_BLOCKS[0], le=TOPK_BLOCK_BOUNDS[1])] | None = None
    """Number of values that `codec` encodes together. Int8 takes a power of two from 64 to 4096
    (default 256), and TopK 1024 to 65536 (default 65536)."""

    fraction: Annotated[float, Field(gt=0, le=1, allow_inf_nan=False)] | None = None
    """TopK: share of the model's values that a participant sends in an update. Default: 0.01."""

    download: Literal["BFloat16", "Int8", "Int4", "Int2"] | None = None
    """How the aggregator encodes each round's change of the global model. A site that has the
    previous model downloads only this patch, and rebuilds the new model bit for bit. What the
    encoding leaves out is added to the next round's change. If left out, sites download the whole
    model in fp32. Works with privacy budgets and secure aggregation, but not with SCAFFOLD or the
    adapter aggregation Product."""

    def to_task(self) -> CodecSettings | None:
        """The name and all parameters of the updates' codec, as a task carries them."""
        if self.codec is None:
            return None
        return codec_settings(self.codec, self.block, self.fraction)


def codec_settings(
    name: str, block: int | None = None, fraction: float | None = None
) -> CodecSettings:
    """A codec's name and all its parameters, with the defaults filled in."""
    info, settings = CODECS[name], CodecSettings(name=name)
    if info.fraction is not None:
        settings["fraction"] = fraction or info.fraction
    if info.block_bounds is not None:
        settings["block"] = block or info.block
    return settings


with_upload_codec = ConditionalRule(
    "!has(self.compression) || !has(self.compression.codec) || {}",
    lambda spec: spec.upload_codec is None,
)
"""Makes rules of the spec that apply only if updates are encoded."""
