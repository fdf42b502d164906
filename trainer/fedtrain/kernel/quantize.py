"""The arithmetic of the codecs Int4 and Int2 in numpy, which kernel.c repeats bit for bit.

Both divide a flat array into blocks of 128 values, and encode it as packed codes (uint8, the first
value in the lowest bits of a byte, unused bits zero) and one 16-bit scale for each block (uint16).

The results are the same on every processor: sums are over integers, so their order does not matter;
decoded values are exact products; and no result is subnormal, so it does not matter whether the
process flushes subnormal numbers to zero.
"""

import functools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

import numpy as np

from fedtrain.contract import CODECS, PACKED_BLOCK

Array = np.ndarray[Any, Any]

BLOCK = PACKED_BLOCK

INT4_SCALES = (0x0B80, 0x7E12)
"""The smallest and largest scale of Int4 other than 0: 2**-104, and a seventh of fp32's range."""

INT2_SCALES = (0x1700, 0xFEFF)
"""The smallest and largest scale of Int2 other than 0: 2**-104, and the last finite one."""

_NEGLIGIBLE = 27 << 23
"""The bits of 2**-100. A block whose values are all smaller is encoded as zeros."""

_INFINITY = 255 << 23

NOT_FINITE = "a value is not finite"
MINUS_EIGHT = "-8 is not a value of Int4, which is symmetrical"


class Quantizer(Protocol):
    """The arithmetic of one codec, in numpy or in C."""

    @property
    def name(self) -> str: ...

    @property
    def per_byte(self) -> int:
        """The number of codes in a byte."""

    def encode(self, values: Array, /) -> tuple[Array, Array]:
        """The codes and scales of flat fp32 values. Raises ValueError if one is not finite."""

    def decode(self, codes: Array, scales: Array, count: int, /) -> Array:
        """Decode `count` values with valid scales. Raises ValueError for an invalid code."""


@dataclass(frozen=True, slots=True)
class _NumpyQuantizer:
    name: str
    per_byte: int
    encode: Callable[[Array], tuple[Array, Array]]
    decode: Callable[[Array, Array, int], Array]


def encode_int4(values: Array) -> tuple[Array, Array]:
    """Encode fp32 values as two's complement from -7 to 7; a scale is absmax / 7, cut to bf16.

    Raises ValueError if a value is not finite.
    """
    rows, _, peaks = _split_blocks(values)
    kept = peaks >= _NEGLIGIBLE
    sevenths = np.where(kept, peaks.view(np.float32), np.float32(7)) / np.float32(7)
    # Cutting lowers a scale by less than 1 %, so the largest value still rounds to 7.
    scales = sevenths.view(np.uint32) & np.uint32(0xFFFF0000)
    with np.errstate(under="ignore"):
        whole = np.rint(rows / scales.view(np.float32)[:, None]).astype(np.int8)
    pairs = whole.reshape(-1).view("<u2") & np.uint16(0x0F0F)
    codes = (pairs | pairs >> 4).astype(np.uint8)
    return codes[: -(-values.size // 2)], np.where(kept, scales >> 16, 0).astype(np.uint16)


def decode_int4(codes: Array, scales: Array, count: int) -> Array:
    """Decode `count` values. Raises ValueError for the code -8."""
    if ((codes & 0x0F) == 0x08).any() or ((codes & 0xF0) == 0x80).any():
        raise ValueError(MINUS_EIGHT)
    rows: Array = np.take(_int4_levels(), _pad(codes, BLOCK // 2), axis=0).reshape(-1, BLOCK)
    rows *= (scales.astype(np.uint32) << 16).view(np.float32)[:, None]
    return rows.reshape(-1)[:count]


def encode_int2(values: Array) -> tuple[Array, Array]:
    """Encode fp32 values as a sign (bit 1) and a choice between two magnitudes (bit 0: the larger).

    A scale holds the larger magnitude in its upper 12 bits, as the exponent and the first four
    fraction bits of an fp32 number, and the smaller one in its lower 4, as sixteenths of that.
    Both are fitted to the block by two steps of Lloyd's algorithm ("Least squares quantization in
    PCM", 1982). Raises ValueError if a value is not finite.
    """
    rows, magnitudes, peaks = _split_blocks(values)
    kept = peaks >= _NEGLIGIBLE
    exponents = (np.maximum(peaks, _NEGLIGIBLE) >> 23).astype(np.int32)
    # A power of two brings each block's largest magnitude into [2**14, 2**15).
    factors = np.where(kept, (127 + 141 - exponents) << 23, 0).astype(np.int32).view(np.float32)
    with np.errstate(under="ignore"):
        sizes = (magnitudes.view(np.float32) * factors[:, None]).astype(np.int16)
    lengths = np.minimum(BLOCK, values.size - BLOCK * np.arange(len(rows))).astype(np.int32)
    small, large = _fit_magnitudes(sizes, lengths)
    rounded = (large.astype(np.float32).view(np.int32) + (1 << 18)) >> 19
    rounded = np.minimum(rounded, (INT2_SCALES[1] >> 4) - ((exponents - 141) << 4))
    large = np.maximum((rounded << 19).view(np.float32).astype(np.int32), 1)
    sixteenths = np.minimum((16 * small + large // 2) // large, 15)
    is_large = sizes > (large * (16 + sixteenths) >> 5).astype(np.int16)[:, None]
    is_negative = np.signbit(rows) & kept[:, None]
    fours = is_large.reshape(-1).view("<u4") | is_negative.reshape(-1).view("<u4") << 1
    codes = (fours * np.uint32(0x01041040) >> 24).astype(np.uint8)  # joins four 2-bit fields
    scales = (rounded + ((exponents - 141) << 4)) << 4 | sixteenths
    return codes[: -(-values.size // 4)], np.where(kept, scales, 0).astype(np.uint16)


def decode_int2(codes: Array, scales: Array, count: int) -> Array:
    """Decode `count` values."""
    places = _pad(codes, BLOCK // 4) | ((scales & 15) << 8)[:, None]
    rows: Array = np.take(_int2_levels(), places, axis=0).reshape(-1, BLOCK)
    rows *= ((scales.astype(np.uint32) >> 4) << 19).view(np.float32)[:, None]
    return rows.reshape(-1)[:count]


INT4: Quantizer = _NumpyQuantizer("int4", CODECS["Int4"].per_element, encode_int4, decode_int4)
INT2: Quantizer = _NumpyQuantizer("int2", CODECS["Int2"].per_element, encode_int2, decode_int2)
ALL = (INT4, INT2)


def _fit_magnitudes(sizes: Array, lengths: Array) -> tuple[Array, Array]:
    """For each row, the means of its smaller and of its larger sizes, rounded down."""
    totals = sizes.sum(axis=1, dtype=np.int32)
    # This start is close to the best threshold for normal values, and it separates an outlier.
    thresholds = sizes.max(axis=1).astype(np.int32) * 3 >> 3
    for _ in range(2):
        above = sizes > thresholds.astype(np.int16)[:, None]
        counts = above.sum(axis=1, dtype=np.int32)
        sums = (sizes * above).sum(axis=1, dtype=np.int32)
        small = (totals - sums) // np.maximum(lengths - counts, 1)
        large = sums // np.maximum(counts, 1)
        thresholds = (small + large) >> 1
    return small, large


def _split_blocks(values: Array) -> tuple[Array, Array, Array]:
    """The blocks as rows, the bits of their magnitudes, and the largest of those in each row."""
    rows = _pad(values, BLOCK)
    magnitudes = rows.view(np.uint32) & np.uint32(0x7FFFFFFF)
    peaks = magnitudes.max(axis=1)
    if (peaks >= _INFINITY).any():
        raise ValueError(NOT_FINITE)
    return rows, magnitudes, peaks


def _pad(flat: Array, length: int) -> Array:
    """Reshape `flat` to rows of `length`, padded with zeros; a view if no padding is needed."""
    if missing := -flat.size % length:
        flat = np.concatenate([flat, np.zeros(missing, flat.dtype)])
    return flat.reshape(-1, length)


@functools.cache
def _int4_levels() -> Array:
    """The two values of each byte, for the scale 1."""
    nibbles = np.arange(256)[:, None] >> np.array([0, 4]) & 15
    levels: Array = ((nibbles ^ 8) - 8).astype(np.float32)
    return levels


@functools.cache
def _int2_levels() -> Array:
    """The four values of each byte for the larger magnitude 1, in row 256 * sixteenths + byte."""
    codes = np.arange(256)[:, None] >> np.array([0, 2, 4, 6]) & 3
    magnitudes = np.where(codes & 1, 1.0, np.arange(16)[:, None, None] / 16)
    levels: Array = np.where(codes & 2, -magnitudes, magnitudes).astype(np.float32)
    return levels.reshape(-1, 4)
