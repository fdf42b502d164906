"""Divides tensors into units, which threads read and hash independently of each other.

Digests are computed from the hashes of tiles (`contract.TILE_BYTES`), so a unit is the smallest
range of a tensor that covers whole tiles in the update file: 16 MiB for fp32, and up to the whole
tensor with a codec. Units never depend on the number of threads or shards.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from fedtrain.contract import TILE_BYTES
from fedtrain.files.codecs import Codec
from fedtrain.files.layout import item_size
from fedtrain.files.schema import Schema, TensorSpec

ROW = 1024
"""Number of an update's elements that `fedtrain.aggregation.validate.values` checks together."""


@dataclass(frozen=True, slots=True)
class TensorPart:
    """A tensor in an update file: a model tensor, or one part of its encoding.

    `number` is its position in the update, and `part` its position in the codec's output, if any.
    """

    number: int
    part: int | None
    name: str
    dtype: str
    shape: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class EncodedTensor:
    """A model tensor and the `parts` that hold it in an update file.

    `number` is its position in the schema, and `unit_size` the number of elements in a unit.
    """

    number: int
    spec: TensorSpec
    count: int
    unit_size: int
    parts: tuple[TensorPart, ...]
    codec: Codec | None

    def part_range(self, stored: TensorPart, start: int, stop: int) -> tuple[int, int]:
        """The range of `stored` that holds elements [start, stop) of the model's tensor."""
        if self.codec is None or stored.part is None:
            return start, stop
        return self.codec.part_range(stored.part, start, stop)


@dataclass(frozen=True, slots=True)
class Unit:
    """The range [start, stop) of a tensor's elements, which one thread reads."""

    tensor: EncodedTensor
    start: int
    stop: int


def plan_encoding(schema: Schema, codec: Codec | None) -> tuple[EncodedTensor, ...]:
    """List the tensors of an update: all but the frozen ones, with parameters encoded."""
    tensors: list[EncodedTensor] = []
    reached = 0
    for number, spec in enumerate(schema.tensors):
        if spec.kind == "frozen":
            continue
        own = codec if spec.kind == "parameter" else None
        parts = tuple(_list_parts(spec, own, reached))
        reached += len(parts)
        unit = _unit_size(spec, own, parts)
        tensors.append(EncodedTensor(number, spec, math.prod(spec.shape), unit, parts, own))
    return tuple(tensors)


def split_units(tensors: Sequence[EncodedTensor]) -> Iterator[Unit]:
    """Divide the tensors into units, in the schema's order; an empty tensor is one empty unit."""
    for tensor in tensors:
        for start in range(0, max(1, tensor.count), tensor.unit_size):
            yield Unit(tensor, start, min(start + tensor.unit_size, tensor.count))


def split_pieces(unit: Unit, size: int) -> Iterator[tuple[int, int]]:
    """(start, stop) of each piece of a unit; a piece has at most `size` elements."""
    step = max(ROW, size // ROW * ROW)
    if unit.tensor.codec is not None and unit.tensor.codec.unit is not None:
        step = max(1, step // unit.tensor.codec.unit) * unit.tensor.codec.unit
    for start in range(unit.start, unit.stop, step):
        yield start, min(start + step, unit.stop)


def _list_parts(spec: TensorSpec, codec: Codec | None, number: int) -> Iterator[TensorPart]:
    if codec is None:
        yield TensorPart(number, None, spec.name, spec.dtype, spec.shape)
        return
    for part, one in enumerate(codec.parts(spec.shape)):
        yield TensorPart(number + part, part, spec.name + one.suffix, one.dtype, one.shape)


def _unit_size(spec: TensorSpec, codec: Codec | None, parts: tuple[TensorPart, ...]) -> int:
    count, unit = math.prod(spec.shape), TILE_BYTES // item_size(spec.dtype)
    while unit < count and not _is_tile_aligned(unit, codec, parts):
        unit *= 2
    return max(1, min(unit, count)) if unit >= count else unit


def _is_tile_aligned(unit: int, codec: Codec | None, parts: tuple[TensorPart, ...]) -> bool:
    if codec is None:
        return True
    if codec.unit is not None and unit % codec.unit:
        return False
    stops = (codec.part_range(part, 0, unit)[1] for part in range(len(parts)))
    return all(
        stop * item_size(stored.dtype) % TILE_BYTES == 0
        for stop, stored in zip(stops, parts, strict=True)
    )
