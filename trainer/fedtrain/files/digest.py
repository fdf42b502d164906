"""Computes a model's digest, which does not depend on the number of files or order of tensors.

The bytes of a tensor, row-major and little-endian, are cut into tiles of `contract.TILE_BYTES`. A
tensor's last tile may be shorter, and an empty tensor is one tile of no bytes. A model's digest is
the hash over one line per tensor, sorted by name: the compact JSON list [name, dtype, shape, [hash
of each tile]].

A digest's prefix, "blake3" or "sha256", names the algorithm of all its hashes. The initial model's
digest decides the hash algorithm of a training, see `contract.DIGESTS_ENV`. The digest of every
update and every later model has the hash algorithm of the model that it was made from.
"""

import hashlib
import json
import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from blake3 import blake3

from fedtrain.contract import TILE_BYTES
from fedtrain.files.layout import TensorInfo, item_size


class Hash(Protocol):
    """An object that computes a hash of 32 bytes, such as `hashlib.sha256()`."""

    def update(self, data: Any, /) -> object: ...
    def digest(self) -> bytes: ...
    def hexdigest(self) -> str: ...


_HASHES: Mapping[str, Callable[[Any], Hash]] = {"sha256": hashlib.sha256, "blake3": blake3}


def new_hash(algorithm: str, data: memoryview | bytes = b"") -> Hash:
    """A new `Hash`, which has already hashed `data`."""
    return _HASHES[algorithm](data)


def digest_bytes(data: bytes, algorithm: str = "sha256") -> str:
    return f"{algorithm}:{new_hash(algorithm, data).hexdigest()}"


def algorithm_of(digest: str) -> str:
    """The hash algorithm named by a digest's prefix, or by `contract.DIGESTS_ENV`.

    A newer operator may name one that we lack. We then use sha256, whose digests never match it.
    """
    prefix = digest.partition(":")[0]
    return prefix if prefix in _HASHES else "sha256"


@dataclass(slots=True)
class _Tensor:
    dtype: str
    shape: tuple[int, ...]
    tiles: dict[int, str] = field(default_factory=dict)


class Digest:
    """Computes a model's digest from the hashes of its tiles, which may be added in any order.

    >>> digest = Digest("sha256")
    >>> digest.update("bias", "F32", (2,), 0, hashlib.sha256(bytes(8)).digest())
    >>> digest.hexdigest()[:15]
    'sha256:edf35fec'
    """

    def __init__(self, algorithm: str) -> None:
        self.algorithm = algorithm
        self._tensors: dict[str, _Tensor] = {}

    def update(
        self, name: str, dtype: str, shape: tuple[int, ...], tile_index: int, tile: str | bytes
    ) -> None:
        """Record a tile's hash. Raises ValueError if the tensor's dtype or shape has changed."""
        tensor = self._tensors.setdefault(name, _Tensor(dtype, tuple(shape)))
        if (tensor.dtype, tensor.shape) != (dtype, tuple(shape)):
            raise ValueError(f"{name} was {tensor.dtype} {tensor.shape}, now {dtype} {shape}")
        tensor.tiles[tile_index] = tile.hex() if isinstance(tile, bytes) else tile

    def hexdigest(self) -> str:
        """The digest of all recorded tiles. Raises ValueError if a tile is missing."""
        whole = new_hash(self.algorithm)
        for name, tensor in sorted(self._tensors.items()):
            tiles = tile_count(tensor.dtype, tensor.shape)
            if sorted(tensor.tiles) != list(range(tiles)):
                raise ValueError(f"{name}: {len(tensor.tiles)} of {tiles} tiles were hashed")
            hashes = [tensor.tiles[index] for index in range(tiles)]
            line = json.dumps(
                [name, tensor.dtype, list(tensor.shape), hashes], separators=(",", ":")
            )
            whole.update(line.encode() + b"\n")
        return f"{self.algorithm}:{whole.hexdigest()}"


def tile_count(dtype: str, shape: tuple[int, ...]) -> int:
    """Number of tiles of a tensor; an empty tensor has one tile, so that the digest covers it."""
    return max(1, -(-item_size(dtype) * math.prod(shape) // TILE_BYTES))


def tensor_tiles(info: TensorInfo) -> Iterator[tuple[int, int, int]]:
    """(index, start, stop) of each tile of a tensor; start and stop count elements."""
    step = TILE_BYTES // item_size(info.dtype)
    for index in range(tile_count(info.dtype, info.shape)):
        yield index, index * step, min((index + 1) * step, info.count)
