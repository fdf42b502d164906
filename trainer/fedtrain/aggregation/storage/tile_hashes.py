"""Hashes tensors in tiles of 16 MiB, while the aggregator reads or writes the bytes."""

from collections.abc import Iterable, Mapping

from fedtrain.contract import TILE_BYTES
from fedtrain.files.digest import Digest, new_hash, tile_count
from fedtrain.files.layout import TensorType


class TileHasher:
    """Hashes each tile of a range that begins at a tile boundary and is passed in order."""

    def __init__(self, algorithm: str) -> None:
        self._algorithm = algorithm
        self._done = bytearray()
        self._running = new_hash(self._algorithm)
        self._position = 0

    def update(self, data: memoryview) -> None:
        """Hash the next bytes of the tensor."""
        while data:
            taken = data[: TILE_BYTES - self._position]
            self._running.update(taken)
            self._position += len(taken)
            data = data[len(taken) :]
            if self._position == TILE_BYTES:
                self._finish_tile()

    def finish(self) -> bytes:
        """The hashes of the tiles, 32 bytes each; an empty range counts as one empty tile."""
        if self._position or not self._done:
            self._finish_tile()
        return bytes(self._done)

    def _finish_tile(self) -> None:
        self._done += self._running.digest()
        self._running = new_hash(self._algorithm)
        self._position = 0


def digest_from_tiles(
    algorithm: str, tensors: Iterable[TensorType], tiles: Mapping[str, str]
) -> str | None:
    """Compute the digest of a model or an update, or return None if a tile's hash is missing.

    `tiles` maps each tensor's name to the concatenated hex hashes of its tiles.
    """
    whole = Digest(algorithm)
    for name, dtype, shape in tensors:
        text = tiles.get(name, "")
        if len(text) != 64 * tile_count(dtype, shape):
            return None
        for index in range(len(text) // 64):
            whole.update(name, dtype, shape, index, text[64 * index : 64 * index + 64])
    return whole.hexdigest()
