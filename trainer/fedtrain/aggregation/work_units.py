"""Divides tensors into units, which threads read and hash independently of each other.

The aggregator computes a model's digest from the hashes of tiles, which are parts of a tensor with
`contract.TILE_BYTES` bytes each. A unit is the smallest range of a tensor that consists of whole
tiles in the update file, 16 MiB for fp32. If a codec has encoded the tensor and no smaller range
consists of whole tiles, the unit is the whole tensor. Units never depend on the number of threads
or shards.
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
    """A tensor of an update file, which holds a tensor of the model or a part of its encoding.

    number: the tensor's position among all tensors of an update. part: the number of this tensor
    among those into which a codec has encoded one parameter, or None without a codec.
    """

    number: int
    part: int | None
    name: str
    dtype: str
    shape: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class EncodedTensor:
    """A tensor of the model, and the tensors of an update file that hold it.

    number: the tensor's position in the schema. unit: the number of elements that a thread reads as
    one unit.
    """

    number: int
    spec: TensorSpec
    count: int
    unit_size: int
    parts: tuple[TensorPart, ...]
    codec: Codec | None

    def part_range(self, stored: TensorPart, start: int, stop: int) -> tuple[int, int]:
        """The range of the update's tensor `stored` that holds elements [start, stop) of the
        model's tensor.
        """
        if self.codec is None or stored.part is None:
            return start, stop
        first, last = self.codec.part_range(stored.part, start, stop)
        return first, last


@dataclass(frozen=True, slots=True)
class Unit:
    """The range [start, stop) of a tensor's elements, which one thread reads."""

    tensor: EncodedTensor
    start: int
    stop: int


def plan_encoding(schema: Schema, codec: Codec | None) -> tuple[EncodedTensor, ...]:
    """The tensors of an update: parameters encoded by the codec, all other tensors unchanged.

    Updates do not hold frozen tensors.
    """
    tensors: list[EncodedTensor] = []
    reached = 0
    for number, spec in enumerate(schema.tensors):
        if spec.kind == "frozen":
            continue
        own = codec if spec.kind == "parameter" else None
        carriers = tuple(_list_parts(spec, own, reached))
        reached += len(carriers)
        unit = _unit_size(spec, own, carriers)
        tensors.append(EncodedTensor(number, spec, math.prod(spec.shape), unit, carriers, own))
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


def _unit_size(spec: TensorSpec, codec: Codec | None, carriers: tuple[TensorPart, ...]) -> int:
    count, unit = math.prod(spec.shape), TILE_BYTES // item_size(spec.dtype)
    while unit < count and not _is_tile_aligned(unit, codec, carriers):
        unit *= 2
    return max(1, min(unit, count)) if unit >= count else unit


def _is_tile_aligned(unit: int, codec: Codec | None, carriers: tuple[TensorPart, ...]) -> bool:
    if codec is None:
        return True
    if codec.unit is not None and unit % codec.unit:
        return False
    stops = (codec.part_range(part, 0, unit)[1] for part in range(len(carriers)))
    return all(
        stop * item_size(stored.dtype) % TILE_BYTES == 0
        for stop, stored in zip(stops, carriers, strict=True)
    )
