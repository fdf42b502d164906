"""Reads and writes the tensors of a model in tiles, for any framework.

A tile is a (start, array) pair, where `start` is the index of its first element in the flattened
tensor. Floating-point values are exchanged as float32, and integers and bools unchanged.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Protocol, runtime_checkable

import numpy as np

from fedtrain.files.layout import Array, Tiles
from fedtrain.files.schema import Schema
from fedtrain.optim.correction import Correction
from fedtrain.optim.proximal import Proximal

TILE = 1 << 18
"""Number of elements in a tile, which has 1 MiB of float32.

The temporary copies of one tile take about 16 MiB, as much as a tile that a digest hashes.
"""


@runtime_checkable
class SeekableTiles(Protocol):
    """Tiles of a tensor that can be read from any position, without the tensor's other elements."""

    def __iter__(self) -> Iterator[tuple[int, Array]]: ...

    def read_range(self, start: int, stop: int) -> Iterator[tuple[int, Array]]:
        """Read elements [start, stop) of the flattened tensor."""


class Weights(Protocol):
    """A script's model, which can be described, filled, read, and compared with a global model.

    For a sharded model, `values` and `deltas` return each rank's part instead of the whole tensor,
    and all ranks must ask for the same tensors in the same order.
    """

    @property
    def schema(self) -> Schema:
        """The schema under which the model is published: floats as F32, tied names as aliases."""

    @property
    def sharded(self) -> bool:
        """Whether each rank holds only a part of the model, so that all ranks publish together."""

    @property
    def skipped_buffers(self) -> Mapping[str, str]:
        """Why buffers cannot be exchanged, by buffer name; the schema does not contain them."""

    @property
    def rank(self) -> int | None:
        """The largest rank of a layer with LoRA, from PEFT, or None for a model without PEFT."""

    @property
    def scaling(self) -> Mapping[str, float]:
        """The factor α/r by which a layer multiplies its LoRA tensor B, by the tensor's name."""

    @property
    def experts(self) -> str | None:
        """The name of a layer with one pair of LoRA factors for several experts, or None."""

    def tensors(self) -> Mapping[str, Any]:
        """The model's own tensors or arrays by their names in `schema`, without copies."""

    def names(self) -> Mapping[str, str]:
        """Map each tensor name, including aliases, to the name of the same tensor in `schema`."""

    def fill(self, name: str, tiles: Tiles) -> None:
        """Overwrite a tensor in place; its dtype and device do not change."""

    def values(self, name: str) -> Iterator[tuple[int, Array]]:
        """The values of tensor `name` as they are published."""

    def raw_values(self, name: str) -> tuple[str, Iterator[tuple[int, Array]]]:
        """(dtype, tiles) of tensor `name` in the model's own dtype; bf16 as the bits in uint16."""

    def deltas(self, name: str, base: Tiles, unit: int = 1) -> Iterator[tuple[int, Array]]:
        """The tensor's values in this model minus its global values `base`, in float32.

        unit: a rank's part must begin and end at a multiple of `unit`, or at the tensor's end.

        `base` is first rounded to the model's dtype, so that the delta is relative to the value
        that was loaded. For a bf16 module, a step that is too small for bf16 then gives zero, and
        not minus the rounding error.
        """

    def proximal(
        self, mu: float, names: Collection[str] | None = None, around: Weights | None = None
    ) -> Proximal:
        """FedProx's term, which pulls this model towards the global model w_t.

        names: the tensors that the term covers. around: the global model w_t; default: this model.
        """

    def correction(
        self, strategy: str, proximal: Any, drift: Iterable[tuple[str, Tiles]]
    ) -> Correction:
        """The terms that a strategy adds to gradients. drift: SCAFFOLD's correction c − c_i."""


class WrappedWeights:
    """The base class of wrappers that change some methods of a model's `Weights`."""

    def __init__(self, inner: Weights) -> None:
        self._inner = inner
        self.schema, self.sharded = inner.schema, inner.sharded
        self.skipped_buffers = inner.skipped_buffers
        self.rank, self.scaling, self.experts = inner.rank, inner.scaling, inner.experts

    def tensors(self) -> Mapping[str, Any]:
        return self._inner.tensors()

    def names(self) -> Mapping[str, str]:
        return self._inner.names()

    def fill(self, name: str, tiles: Tiles) -> None:
        self._inner.fill(name, tiles)

    def values(self, name: str) -> Iterator[tuple[int, Array]]:
        return self._inner.values(name)

    def deltas(self, name: str, base: Tiles, unit: int = 1) -> Iterator[tuple[int, Array]]:
        return self._inner.deltas(name, base, unit)

    def raw_values(self, name: str) -> tuple[str, Iterator[tuple[int, Array]]]:
        return self._inner.raw_values(name)

    def proximal(
        self, mu: float, names: Collection[str] | None = None, around: Weights | None = None
    ) -> Proximal:
        return self._inner.proximal(mu, names, around)

    def correction(
        self, strategy: str, proximal: Proximal, drift: Iterable[tuple[str, Tiles]]
    ) -> Correction:
        return self._inner.correction(strategy, proximal, drift)


def tile_ranges(count: int) -> Iterator[tuple[int, int]]:
    """(start, stop) of each tile of a tensor of `count` elements; nothing for an empty tensor."""
    for start in range(0, count, TILE):
        yield start, min(start + TILE, count)


def slice_tiles(tiles: Tiles, start: int, stop: int) -> Iterator[tuple[int, Array]]:
    """The elements [start, stop) of `tiles`; a `SeekableTiles` tensor reads only these elements."""
    if isinstance(tiles, SeekableTiles):
        yield from tiles.read_range(start, stop)
        return
    for at, tile in tiles:
        first, last = max(0, start - at), min(tile.size, stop - at)
        if first < last:
            yield at + first, tile[first:last]


def align_tiles(tiles: Tiles, unit: int | None) -> Iterator[tuple[int, Array]]:
    """Regroup `tiles` into pieces that begin at multiples of `unit`, or change nothing for None."""
    if unit is None:
        yield from tiles
        return
    begin, rest = 0, np.zeros(0, np.float32)
    for start, tile in tiles:
        begin = start - rest.size
        values = np.concatenate([rest, tile]) if rest.size else tile
        whole = values.size - values.size % unit
        if whole:
            yield begin, values[:whole]
        begin, rest = begin + whole, values[whole:]
    if rest.size:
        yield begin, rest
