"""The codecs BFloat16, Int8, Int4, Int2 and TopK, which encode parameters in fewer bytes.

An update's receipt holds the codec's name and settings, and so says how to decode the update. A
codec encodes each parameter as one or more tensors (`Part`). The shapes of an encoded parameter's
parts follow from the parameter's shape and the codec, never from the values. The aggregator
therefore knows the layout of an update file before it opens the file. Encoding and decoding work on
ranges of a flattened parameter that begin at multiples of `unit`, so they need memory for one tile
only. An update may contain anything: `decode` raises ValueError for data that no encoder produces.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Protocol

import numpy as np

from fedtrain.contract import (
    CODECS,
    INT8_BLOCK_BOUNDS,
    TOPK_BLOCK_BOUNDS,
    TOPK_FRACTION,
    TOPK_INDEX_DTYPE,
    CodecInfo,
)
from fedtrain.files.layout import FLOATING, Array, numpy_dtype
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.kernel import quantize
from fedtrain.kernel.library import fastest

_BFLOAT16, _INT8, _TOPK = CODECS["BFloat16"], CODECS["Int8"], CODECS["TopK"]


@dataclass(frozen=True, slots=True)
class Part:
    """One tensor of an encoded parameter, named like the parameter, plus `suffix`."""

    suffix: str
    dtype: str
    shape: tuple[int, ...]


class Codec(Protocol):
    """Encodes the parameters of an update, in ranges [start, stop) of a flattened parameter.

    Each range begins and ends at a multiple of `unit`, or at the end of the parameter.
    """

    @property
    def document(self) -> Mapping[str, Any]:
        """The codec's name and settings; `create_codec(document)` returns an equal codec."""

    @property
    def unit(self) -> int | None:
        """Every range begins at a multiple of this number of elements, or anywhere for None."""

    @property
    def feedback(self) -> bool:
        """Whether the values that an update leaves out must be added to the next update."""

    def parts(self, shape: tuple[int, ...]) -> tuple[Part, ...]:
        """The tensors into which the codec encodes a parameter of this shape."""

    def encode(self, values: Array) -> tuple[Array, ...]:
        """Encode a range of finite fp32 values, as one flat array for each part."""

    def decode(self, parts: tuple[Array, ...], count: int) -> Array:
        """Decode a range of `count` values, as fp32, or as uint16 with the bits of bf16."""

    def part_range(self, part: int, start: int, stop: int) -> tuple[int, int]:
        """The range of encoded tensor `part` that holds the parameter's elements [start, stop)."""


@dataclass(frozen=True, slots=True)
class BFloat16:
    """A codec that keeps the upper half of fp32, rounded half to even: relative error up to 2**-8.

    BFloat16 does not add an update's rounding error to the next update (error feedback). The
    rounding error is unbiased, and hundreds of times smaller than the delta. Saving the rounding
    error would cost every participant an fp32 copy of the model.
    """

    unit = None
    feedback = _BFLOAT16.feedback

    @property
    def document(self) -> Mapping[str, Any]:
        return {"name": "BFloat16"}

    def parts(self, shape: tuple[int, ...]) -> tuple[Part, ...]:
        return (Part("", _BFLOAT16.dtype, shape),)

    def encode(self, values: Array) -> tuple[Array, ...]:
        bits = np.ascontiguousarray(values, np.float32).view(np.uint32)
        odd = (bits >> 16) & 1
        return (((bits + (odd + np.uint32(0x7FFF))) >> 16).astype(np.uint16),)

    def decode(self, parts: tuple[Array, ...], count: int) -> Array:
        (bits,) = parts
        _check_size(bits, count, "values")
        return bits

    def part_range(self, part: int, start: int, stop: int) -> tuple[int, int]:
        return start, stop


@dataclass(frozen=True, slots=True)
class Int8:
    """A codec of whole numbers from -127 to 127, with an fp32 scale for each block: absmax / 127.

    Int8 rounds values half to even, so the error is at most half a scale. A block of zeros has the
    scale 0.
    """

    block: int = _INT8.block
    feedback = _INT8.feedback

    @property
    def document(self) -> Mapping[str, Any]:
        return {"name": "Int8", "block": self.block}

    @property
    def unit(self) -> int | None:
        return self.block

    def parts(self, shape: tuple[int, ...]) -> tuple[Part, ...]:
        blocks = -(-math.prod(shape) // self.block)
        return Part("", _INT8.dtype, shape), Part(":scales", _INT8.scale_dtype, (blocks,))

    def encode(self, values: Array) -> tuple[Array, ...]:
        rows = _to_blocks(np.asarray(values, np.float32), self.block)
        # If a block's scale is subnormal, a value divided by the scale may round beyond 127, so
        # clip the result.
        scales = (np.abs(rows).max(axis=1, initial=0) / np.float32(127)).astype(np.float32)
        divisors = np.where(scales > 0, scales, np.float32(1))
        whole = np.rint(rows / divisors[:, None])
        whole[scales == 0] = 0
        return np.clip(whole, -127, 127).astype(np.int8).reshape(-1)[: values.size], scales

    def decode(self, parts: tuple[Array, ...], count: int) -> Array:
        whole, scales = parts
        _check_size(whole, count, "values")
        _check_size(scales, -(-count // self.block), "scales")
        if not (np.isfinite(scales).all() and not np.signbit(scales).any()):
            raise ValueError("a scale is negative or not finite")
        if count and int(whole.min()) < -127:
            raise ValueError("-128 is not a value of Int8, which is symmetrical")
        rows = _to_blocks(whole.astype(np.float32), self.block)
        with np.errstate(over="ignore"):  # the aggregator rejects infinite values
            rows *= scales[:, None]
        return rows.reshape(-1)[:count]

    def part_range(self, part: int, start: int, stop: int) -> tuple[int, int]:
        return (start, stop) if part == 0 else (start // self.block, -(-stop // self.block))


@dataclass(frozen=True, slots=True)
class _Packed:
    """What Int4 and Int2 share: several codes in a byte, and a 16-bit scale for 128 values.

    A block whose values are all below 2**-100 has the scale 0, and decodes to zeros. Decoded values
    are always finite. `fedtrain.kernel.quantize` defines the bits.
    """

    _quantizer: ClassVar[quantize.Quantizer]
    _info: ClassVar[CodecInfo]
    _scale_bounds: ClassVar[tuple[int, int]]
    unit = quantize.BLOCK

    @property
    def document(self) -> Mapping[str, Any]:
        return {"name": type(self).__name__}

    @property
    def feedback(self) -> bool:
        return self._info.feedback

    def parts(self, shape: tuple[int, ...]) -> tuple[Part, ...]:
        codes, scales = (self.part_range(part, 0, math.prod(shape))[1] for part in range(2))
        return Part("", self._info.dtype, (codes,)), Part(
            ":scales", self._info.scale_dtype, (scales,)
        )

    def part_range(self, part: int, start: int, stop: int) -> tuple[int, int]:
        each = self._quantizer.per_byte if part == 0 else quantize.BLOCK
        return -(-start // each), -(-stop // each)

    def encode(self, values: Array) -> tuple[Array, ...]:
        codes, scales = fastest(self._quantizer).encode(np.ascontiguousarray(values, np.float32))
        return codes, scales.view(numpy_dtype(self._info.scale_dtype))

    def decode(self, parts: tuple[Array, ...], count: int) -> Array:
        codes, scales = parts[0], parts[1].view(np.uint16)
        _check_size(codes, -(-count // self._quantizer.per_byte), "bytes of values")
        _check_size(scales, -(-count // quantize.BLOCK), "scales")
        least, most = self._scale_bounds
        if ((scales > most) | ((scales < least) & (scales != 0))).any():
            raise ValueError("a scale is negative, too small, too large or not finite")
        used = count % self._quantizer.per_byte * (8 // self._quantizer.per_byte)
        if used and int(codes[-1]) >> used:
            raise ValueError("the bits after the last value are not zero")
        return fastest(self._quantizer).decode(codes, scales, count)


@dataclass(frozen=True, slots=True)
class Int4(_Packed):
    """A codec of whole numbers from -7 to 7, with a bf16 scale for each block: absmax / 7.

    It needs 0.516 bytes a value. The error is at most half a scale, and zeros stay zero.
    """

    _quantizer = quantize.INT4
    _info = CODECS["Int4"]
    _scale_bounds = quantize.INT4_SCALES


@dataclass(frozen=True, slots=True)
class Int2(_Packed):
    """A codec of a sign and one of two magnitudes, which are fitted to each block.

    It needs 0.266 bytes a value. Each magnitude is the mean of those that it stands for, so the
    error is smaller than the block in the L2 norm, which keeps error feedback bounded (Karimireddy
    et al. 2019). An outlier gets the larger magnitude to itself, and the smaller one can be zero.
    """

    _quantizer = quantize.INT2
    _info = CODECS["Int2"]
    _scale_bounds = quantize.INT2_SCALES


@dataclass(frozen=True, slots=True)
class TopK:
    """Keeps the ceil(fraction * length) values of largest magnitude in each block, in fp32.

    Ties go to the lowest index. Indices are sorted, relative to the block, and stored as I16
    because some safetensors readers lack U16. Error feedback follows "Sparsified SGD with Memory"
    (Stich et al. 2018).
    """

    fraction: float = TOPK_FRACTION
    block: int = _TOPK.block
    feedback = _TOPK.feedback

    @property
    def document(self) -> Mapping[str, Any]:
        return {"name": "TopK", "fraction": self.fraction, "block": self.block}

    @property
    def unit(self) -> int | None:
        return self.block

    def parts(self, shape: tuple[int, ...]) -> tuple[Part, ...]:
        kept = (self._kept(math.prod(shape)),)
        return Part("", _TOPK.dtype, kept), Part(":indices", TOPK_INDEX_DTYPE, kept)

    def encode(self, values: Array) -> tuple[Array, ...]:
        flat = np.ascontiguousarray(values, np.float32)
        indices = [self._select_indices(rows) for rows in self._split_blocks(flat)]
        kept = [
            np.take_along_axis(rows, chosen, axis=1).reshape(-1)
            for rows, chosen in zip(self._split_blocks(flat), indices, strict=True)
        ]
        places = [chosen.astype(np.uint16).view(np.int16).reshape(-1) for chosen in indices]
        return _concatenate(kept, np.float32), _concatenate(places, np.int16)

    def decode(self, parts: tuple[Array, ...], count: int) -> Array:
        values, indices = parts
        _check_size(values, self._kept(count), "values")
        _check_size(indices, self._kept(count), "indices")
        out = np.zeros(count, np.float32)
        at = 0
        for rows in self._split_blocks(out):  # `rows` is a view, so changing it fills `out`
            k = self._kept_in_block(rows.shape[1])
            places = indices[at : at + len(rows) * k].view(np.uint16).reshape(len(rows), k)
            if (places[:, 1:] <= places[:, :-1]).any():
                raise ValueError("indices within a block are not sorted, or one comes twice")
            if (places[:, -1] >= rows.shape[1]).any():
                raise ValueError(f"an index is beyond its block of {rows.shape[1]}")
            chosen = values[at : at + places.size].reshape(places.shape)
            np.put_along_axis(rows, places.astype(np.intp), chosen, axis=1)
            at += places.size
        return out

    def part_range(self, part: int, start: int, stop: int) -> tuple[int, int]:
        return self._kept(start), self._kept(stop)

    def _kept_in_block(self, length: int) -> int:
        return min(length, math.ceil(self.fraction * length))

    def _kept(self, count: int) -> int:
        """The number of values that TopK keeps of the first `count` elements."""
        whole, rest = divmod(count, self.block)
        return whole * self._kept_in_block(self.block) + self._kept_in_block(rest)

    def _split_blocks(self, flat: Array) -> list[Array]:
        """`flat` as one or two arrays: the full blocks as rows, then the shorter last block."""
        whole = flat.size - flat.size % self.block
        both = flat[:whole].reshape(-1, self.block), flat[whole:].reshape(1, -1)
        return [rows for rows in both if rows.size]

    def _select_indices(self, rows: Array) -> Array:
        k = self._kept_in_block(rows.shape[1])
        size = np.abs(rows)
        least = np.partition(size, rows.shape[1] - k, axis=1)[:, rows.shape[1] - k, None]
        chosen = size > least
        equal = size == least
        wanted = k - chosen.sum(axis=1, keepdims=True)
        chosen |= equal & (np.cumsum(equal, axis=1, dtype=np.int32) <= wanted)
        return np.nonzero(chosen)[1].reshape(len(rows), k)


def create_codec(document: Mapping[str, Any] | None) -> Codec | None:
    """The codec in a task or receipt, or None for fp32. Raises ValueError for an unknown codec."""
    if document is None:
        return None
    given = dict(document)
    name = given.pop("name", None)
    if name == "BFloat16":
        made: Codec = BFloat16()
    elif name == "Int8":
        block = _check_block(name, given.pop("block", _INT8.block), INT8_BLOCK_BOUNDS)
        if block & (block - 1):
            raise ValueError(f"codec Int8: block {block} is not a power of two")
        made = Int8(block)
    elif name == "Int4":
        made = Int4()
    elif name == "Int2":
        made = Int2()
    elif name == "TopK":
        fraction = given.pop("fraction", TOPK_FRACTION)
        if type(fraction) not in (int, float) or not 0 < fraction <= 1:
            raise ValueError(f"codec TopK: fraction {fraction!r} is not above 0 and at most 1")
        block = _check_block(name, given.pop("block", _TOPK.block), TOPK_BLOCK_BOUNDS)
        made = TopK(float(fraction), block)
    else:
        raise ValueError(
            f"{name!r} is not a codec that this version of fedtrain knows; upgrade it, or use "
            "BFloat16, Int8, Int4, Int2 or TopK"
        )
    if given:
        raise ValueError(f"codec {name} has no parameter {min(map(str, given))!r}")
    return made


def update_schema(schema: Schema, codec: Codec | None) -> Schema:
    """The schema of an update file: encoded parameters, plain buffers, no frozen tensors."""
    moving = (spec for spec in schema.tensors if spec.kind != "frozen")
    return Schema.from_specs(one for spec in moving for one in _encoded_specs(spec, codec))


def to_fp32(values: Array) -> Array:
    """Convert the result of `decode` to fp32."""
    if values.dtype == np.uint16:
        return (values.astype(np.uint32) << 16).view(np.float32)
    return values


def _encoded_specs(spec: TensorSpec, codec: Codec | None) -> list[TensorSpec]:
    if codec is None or spec.kind != "parameter":
        return [TensorSpec(name=spec.name, dtype=spec.dtype, shape=spec.shape, kind=spec.kind)]
    return [
        TensorSpec(
            name=spec.name + part.suffix,
            dtype=part.dtype,
            shape=part.shape,
            kind="parameter" if part.dtype in FLOATING else "integer",
        )
        for part in codec.parts(spec.shape)
    ]


def _check_block(name: str, block: Any, bounds: tuple[int, int]) -> int:
    if type(block) is not int or not bounds[0] <= block <= bounds[1]:
        raise ValueError(f"codec {name}: block {block!r} is not from {bounds[0]} to {bounds[1]}")
    return block


def _check_size(part: Array, count: int, what: str) -> None:
    if part.size != count:
        raise ValueError(f"{part.size} {what}, not {count}")


def _to_blocks(flat: Array, block: int) -> Array:
    """Reshape `flat` to (blocks, block), padded with zeros; a view if no padding is needed."""
    missing = -flat.size % block
    if missing:
        flat = np.concatenate([flat, np.zeros(missing, flat.dtype)])
    return flat.reshape(-1, block)


def _concatenate(arrays: list[Array], dtype: type) -> Array:
    return np.concatenate(arrays) if arrays else np.zeros(0, dtype)
