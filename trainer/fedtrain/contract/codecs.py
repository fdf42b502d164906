"""The table of codecs, with their formats, parameters and traits.

The API's schema and rules, the forecasts of file sizes and the codecs themselves all read this
table. Each codec is implemented in `fedtrain.files.codecs`.
"""

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class CodecInfo:
    """The format, parameters and traits of one codec.

    Attributes:
        dtype, per_element: the safetensors type of the encoded values, and how many of them are
            packed into one element of that type.
        scale_dtype: the type of each block's scale, if there are scales.
        block: the number of values that are encoded together, unless a training sets another.
        block_bounds: the smallest and largest `block` that a training may set, if it may.
        fraction: the default share of values that a sparse codec keeps.
        feedback: what one update leaves out is added to the next, where it can be stored.
        needs_scratch: it leaves out so much that it does not work without that feedback.
    """

    dtype: str
    per_element: int = 1
    scale_dtype: str = ""
    block: int = 1
    block_bounds: tuple[int, int] | None = None
    fraction: float | None = None
    feedback: bool = True
    needs_scratch: bool = True

    @property
    def is_dense(self) -> bool:
        """Whether it encodes every value, as a codec for patches must."""
        return self.fraction is None


INT8_BLOCK_BOUNDS = (64, 4096)
"""Fewest and most values in a block of Int8; powers of two, so that blocks do not cross tiles."""

TOPK_BLOCK_BOUNDS = (1024, 65536)
"""Fewest and most values in a block of TopK; an index within a block has 16 bits."""

TOPK_FRACTION = 0.01

PACKED_BLOCK = 128
"""The values in a block of Int4 and Int2. kernel.c has the same number."""

# Some safetensors readers lack U16, so Int2's scales and TopK's indices are stored as I16.
TOPK_INDEX_DTYPE = "I16"

CODECS: Mapping[str, CodecInfo] = {
    "BFloat16": CodecInfo(dtype="BF16", feedback=False, needs_scratch=False),
    "Int8": CodecInfo(
        dtype="I8",
        scale_dtype="F32",
        block=256,
        block_bounds=INT8_BLOCK_BOUNDS,
        needs_scratch=False,
    ),
    "Int4": CodecInfo(dtype="U8", per_element=2, scale_dtype="BF16", block=PACKED_BLOCK),
    "Int2": CodecInfo(dtype="U8", per_element=4, scale_dtype="I16", block=PACKED_BLOCK),
    "TopK": CodecInfo(
        dtype="F32", block=65536, block_bounds=TOPK_BLOCK_BOUNDS, fraction=TOPK_FRACTION
    ),
}
"""The dense codecs are ordered from the largest encoding to the smallest."""
