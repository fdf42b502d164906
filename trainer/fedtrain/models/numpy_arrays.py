"""A model that is a mapping of names to numpy arrays; such a model needs no torch."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Any

import numpy as np

from fedtrain.errors import ContractError
from fedtrain.files.layout import FLOATING, Array, TensorFileError, Tiles, dtype_name
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.models.weights import Weights, tile_ranges
from fedtrain.optim.correction import ArrayCorrection
from fedtrain.optim.proximal import ArrayProximal


class ArrayWeights:
    """A model of numpy arrays by name, which fedtrain changes in place."""

    sharded = False
    skipped_buffers: Mapping[str, str] = MappingProxyType({})
    rank: int | None = None
    scaling: Mapping[str, float] = MappingProxyType({})
    experts: str | None = None

    def __init__(self, arrays: Mapping[str, Any]) -> None:
        self._arrays = arrays
        self.schema = Schema.from_specs(_spec(name, array) for name, array in arrays.items())
        self._original = {name: (array.dtype, array.shape) for name, array in arrays.items()}

    def tensors(self) -> Mapping[str, Any]:
        return self._arrays

    def names(self) -> Mapping[str, str]:
        return {name: name for name in self._arrays}

    def fill(self, name: str, tiles: Tiles) -> None:
        _fill(self._arrays[name], tiles)

    def _flat(self, name: str) -> Array:
        """Flatten array `name`. Raises ContractError if the array's shape or dtype changed."""
        array: Array = self._arrays[name]
        if (array.dtype, array.shape) != self._original[name]:
            raise ContractError(
                "ModelUnsupported",
                f"{name!r} became {array.dtype}{list(array.shape)}; change the arrays in place",
            )
        return array.reshape(-1)

    def values(self, name: str) -> Iterator[tuple[int, Array]]:
        flat = self._flat(name)
        for start, stop in tile_ranges(flat.size):
            tile = flat[start:stop]
            yield start, tile.astype(np.float32) if tile.dtype.kind == "f" else tile

    def raw_values(self, name: str) -> tuple[str, Iterator[tuple[int, Array]]]:
        flat = self._flat(name)
        tiles = ((start, flat[start:stop]) for start, stop in tile_ranges(flat.size))
        return dtype_name(flat), tiles

    def deltas(self, name: str, base: Tiles, unit: int = 1) -> Iterator[tuple[int, Array]]:
        flat = self._flat(name)
        wide = np.promote_types(flat.dtype, np.float32)
        for start, tile in base:
            local = flat[start : start + tile.size].astype(wide, copy=False)
            loaded = tile.astype(flat.dtype, copy=False).astype(wide, copy=False)
            yield start, (local - loaded).astype(np.float32, copy=False)

    def proximal(
        self, mu: float, names: Collection[str] | None = None, around: Weights | None = None
    ) -> ArrayProximal:
        anchors = {
            name: array.copy() if around is None else self._from_tiles(name, around.values(name))
            for name, array in self._arrays.items()
            if mu and array.dtype.kind == "f" and (names is None or name in names)
        }
        return ArrayProximal(self._arrays, mu, anchors)

    def _from_tiles(self, name: str, tiles: Tiles) -> Array:
        """A new array with the shape and dtype of array `name`, filled from `tiles`."""
        return _fill(np.empty_like(self._arrays[name]), tiles)

    def correction(
        self, strategy: str, proximal: ArrayProximal, drift: Iterable[tuple[str, Tiles]]
    ) -> ArrayCorrection:
        control = {name: self._from_tiles(name, tiles) for name, tiles in drift}
        return ArrayCorrection(strategy, proximal, control)


def _fill(array: Array, tiles: Tiles) -> Array:
    flat = array.reshape(-1)
    for start, tile in tiles:
        flat[start : start + tile.size] = tile
    return array


def _spec(name: str, array: Any) -> TensorSpec:
    if not isinstance(name, str) or not isinstance(array, np.ndarray):
        raise ContractError(
            "ModelUnsupported",
            f"rounds(model): {name!r} holds a {type(array).__name__}; use a mapping of names to "
            "numpy arrays",
        )
    try:
        dtype = dtype_name(array)
    except TensorFileError:
        dtype = "BF16"
    if dtype == "BF16" or not (array.flags.c_contiguous and array.flags.writeable):
        raise ContractError(
            "ModelUnsupported",
            f"rounds(model): {name!r} is {array.dtype} with flags that cannot be used; use "
            "a writable C-contiguous array of floats, signed integers, uint8 or bool",
        )
    floating = dtype in FLOATING
    return TensorSpec(
        name=name,
        dtype="F32" if floating else dtype,
        shape=array.shape,
        kind="parameter" if floating else "integer",
    )
