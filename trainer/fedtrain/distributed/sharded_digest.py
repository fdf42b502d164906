"""The digest of a file that several ranks read or write in parts.

The hash of a tile needs all its bytes in order, but a rank has only its own rows, which may end
anywhere in a tile. So every rank hashes its bytes in *pieces*, each within one tile. If one rank
had a whole tile, that rank's hash is the tile's hash. For each tile with several pieces, one rank
reads all bytes again, and hashes the tile and its pieces. This rank compares each piece's hash with
the hash that was reported for the piece. So the digest covers exactly the bytes that the ranks
used, and the ranks exchange only hashes.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from fedtrain.contract import TILE_BYTES
from fedtrain.distributed.collective import Ranks
from fedtrain.files.digest import Digest, Hash, new_hash, tensor_tiles
from fedtrain.files.layout import TensorInfo, item_size

PIECE_BYTES = 1024 * 1024
"""Number of bytes that a rank reads at a time when it reads a tile again."""

Piece = tuple[int, int, bytes]
"""(start, stop, hash) of elements of a flattened tensor, all within one tile."""

Read = Callable[[str, int, int], memoryview]
"""A function that reads the bytes of a tensor's elements [start, stop) from the file."""


class ContentMismatch(ValueError):
    """The file's content differs from the bytes that a rank read or wrote."""


@dataclass(slots=True)
class _OpenPiece:
    """A piece that this rank is still hashing; `stop` is the next element after the piece."""

    start: int
    stop: int
    hash: Hash


class PieceHashes:
    """The pieces that this rank has hashed; consecutive pieces within a tile are joined."""

    def __init__(self, algorithm: str) -> None:
        self.algorithm = algorithm
        self._closed: dict[str, list[Piece]] = {}
        self._open: dict[str, _OpenPiece] = {}

    def add(self, info: TensorInfo, start: int, data: memoryview) -> None:
        """Add a tensor's bytes from element `start` on; all bytes must lie within one tile."""
        step = TILE_BYTES // item_size(info.dtype)
        last = self._open.get(info.name)
        if last is None or last.stop != start or start % step == 0:
            self._close(info.name)
            last = self._open[info.name] = _OpenPiece(start, start, new_hash(self.algorithm))
        last.hash.update(data)
        last.stop += len(data) // item_size(info.dtype)

    def finish(self) -> dict[str, list[Piece]]:
        """All pieces that this rank has hashed, by tensor name."""
        for name in list(self._open):
            self._close(name)
        return self._closed

    def _close(self, name: str) -> None:
        last = self._open.pop(name, None)
        if last is not None and last.stop > last.start:
            piece = last.start, last.stop, last.hash.digest()
            self._closed.setdefault(name, []).append(piece)


def joint_digest(
    ranks: Ranks, tensors: Mapping[str, TensorInfo], pieces: PieceHashes, read: Read, *, whole: bool
) -> str:
    """The digest of the file that holds `tensors`, the same on every rank; collective.

    whole: whether the ranks must have hashed every element; otherwise the rest is read here. Raises
    ContentMismatch on a rank that finds changed bytes, and ValueError if elements are missing.
    """
    seen: dict[str, list[Piece]] = {}
    for reported in ranks.gather(pieces.finish()):
        for name, found in reported.items():
            seen.setdefault(name, []).extend(found)
    digest = Digest(pieces.algorithm)
    to_rehash = []
    for info in tensors.values():
        found = sorted(set(seen.get(info.name, ())))
        if whole:
            _check_covered(info, found)
        by_tile: dict[int, list[Piece]] = {}
        for piece in found:
            by_tile.setdefault(piece[0] // (TILE_BYTES // item_size(info.dtype)), []).append(piece)
        for index, start, stop in tensor_tiles(info):
            in_tile = by_tile.get(index, [])
            if len(in_tile) == 1 and in_tile[0][:2] == (start, stop):
                digest.update(info.name, info.dtype, info.shape, index, in_tile[0][2])
            else:
                to_rehash.append((info, index, start, stop, in_tile))
    mine = {
        (info.name, index): _hash_tile(info, start, stop, in_tile, read, pieces.algorithm)
        for info, index, start, stop, in_tile in to_rehash[ranks.rank :: ranks.world]
    }
    for hashes in ranks.gather(mine):
        for (name, index), tile in hashes.items():
            info = tensors[name]
            digest.update(name, info.dtype, info.shape, index, tile)
    return digest.hexdigest()


def _hash_tile(
    info: TensorInfo, begin: int, end: int, pieces: list[Piece], read: Read, algorithm: str
) -> bytes:
    """The hash of a tile. Raises ContentMismatch if its bytes differ from one of the pieces."""
    item = item_size(info.dtype)
    step = PIECE_BYTES // item
    whole, found = new_hash(algorithm), [new_hash(algorithm) for _ in pieces]
    for at in range(begin, end, step):
        data = read(info.name, at, min(at + step, end))
        whole.update(data)
        for (start, stop, _), running in zip(pieces, found, strict=True):
            running.update(data[max(0, start - at) * item : max(0, stop - at) * item])
    for (start, stop, reported), running in zip(pieces, found, strict=True):
        if running.digest() != reported:
            raise ContentMismatch(f"{info.name!r}, elements {start} to {stop}")
    return whole.digest()


def _check_covered(info: TensorInfo, found: list[Piece]) -> None:
    reached = 0
    for start, stop, _ in found:
        if start > reached:
            break
        reached = max(reached, stop)
    if reached < info.count:
        raise ValueError(f"{info.name}: no elements were written from {reached} on")
