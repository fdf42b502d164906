"""Reads the global model of a participant's task, and checks it against the task's digest."""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from fedtrain.contract import SCHEMA_FILE, TILE_BYTES, ModelRef, split_digest
from fedtrain.distributed.collective import Ranks
from fedtrain.distributed.sharded_digest import ContentMismatch, PieceHashes, joint_digest
from fedtrain.errors import ContractError, TryAgain
from fedtrain.files import codecs, publication
from fedtrain.files.digest import algorithm_of
from fedtrain.files.layout import Array, TensorFileError, Tiles, item_size
from fedtrain.files.lora_pairs import narrow_schema, truncate_factor
from fedtrain.files.modelfiles import open_model
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import bytes_of, read_text
from fedtrain.models.weights import TILE, Weights


@contextlib.contextmanager
def model_errors(model: ModelRef) -> Iterator[None]:
    """Turn an error in reading a file of the global model into TryAgain (BaseUnreadable)."""
    try:
        yield
    except (OSError, ValueError) as error:
        raise TryAgain("BaseUnreadable", f"{model.path}: {error}") from error


class GlobalModel:
    """A global model that is open for reading; a context manager.

    rank: the LoRA rank of this participant, to which the global model's LoRA factors are truncated.
    hashed: whether to hash all bytes that are read; `verify` needs these hashes. schema: the global
    model's tensors, with LoRA factors of this participant's rank.
    """

    def __init__(
        self, root: Path, model: ModelRef, ranks: Ranks, rank: int | None, *, hashed: bool = True
    ) -> None:
        with model_errors(model):
            publication.refresh_path(root / model.path)
            self._full_schema = Schema.from_json(read_text(root / model.path / SCHEMA_FILE))
            self._file = open_model(root / model.path)
        self.schema = narrow_schema(self._full_schema, rank)
        self._shapes = {spec.name: spec.shape for spec in self.schema.tensors}
        self._model = model
        self._ranks = ranks
        self._pieces = PieceHashes(algorithm_of(model.digest)) if hashed else None

    def __enter__(self) -> Self:
        message = self._full_schema.find_difference(self._file.tensors.values())
        if message is not None:
            self._file.close()
            raise TryAgain("BaseUnreadable", f"{self._model.path}: {message}")
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    @property
    def is_truncated(self) -> bool:
        return any(spec.shape != self._shapes[spec.name] for spec in self._full_schema.tensors)

    def tiles(self, name: str) -> Tiles:
        """The values of tensor `name` in tiles, which the caller may read only once.

        bf16 becomes float32, because numpy has no bf16.
        """
        whole, own = self._file.tensors[name].shape, self._shapes[name]
        tiles = GlobalTensor(self, name)
        return tiles if whole == own else truncate_factor(tiles, whole, own)

    def read_range(self, name: str, start: int, stop: int) -> Iterator[tuple[int, Array]]:
        """(start, values) pieces of a tensor's elements [start, stop), each within one tile."""
        info = self._file.tensors[name]
        tile = TILE_BYTES // item_size(info.dtype)
        at = start
        while at < stop:
            end = min(stop, at + TILE, (at // tile + 1) * tile)
            piece = self._read(name, at, end)
            if self._pieces is not None:
                self._pieces.add(info, at, bytes_of(piece))
            yield at, codecs.to_fp32(piece) if info.dtype == "BF16" else piece
            at = end

    def count(self, name: str) -> int:
        return self._file.tensors[name].count

    def verify(self) -> None:
        """Compare the digest of the global model's files with the digest in the task; collective.

        The digest covers the whole model, so this reads the parts that no rank has read. Raises
        TryAgain if the digests differ, or if the files changed since a rank read them.
        """
        assert self._pieces is not None, "opened with hashed=False"
        try:
            digest = joint_digest(
                self._ranks,
                self._file.tensors,
                self._pieces,
                lambda name, start, stop: bytes_of(self._read(name, start, stop)),
                whole=False,
            )
        except ContentMismatch as error:
            message = f"{self._model.path} was changed while it was read: {error}"
            raise TryAgain("BaseDigestMismatch", message) from error
        wanted, _ = split_digest(self._model.digest)
        if digest != wanted:
            message = f"{self._model.path} has digest {digest}, not {wanted}"
            raise TryAgain("BaseDigestMismatch", message)

    def _read(self, name: str, start: int, stop: int) -> Array:
        try:
            return self._file.read(name, start, stop)
        except (OSError, TensorFileError) as error:
            raise TryAgain("BaseUnreadable", f"{self._model.path}: {error}") from error


@dataclass(frozen=True, slots=True)
class GlobalTensor:
    """One tensor of the global model, read as a whole or in the range that a rank needs."""

    base: GlobalModel
    name: str

    def __iter__(self) -> Iterator[tuple[int, Array]]:
        return self.read_range(0, self.base.count(self.name))

    def read_range(self, start: int, stop: int) -> Iterator[tuple[int, Array]]:
        return self.base.read_range(self.name, start, stop)


def check_schema(schema: Schema, weights: Weights) -> None:
    """Raises ContractError if the script's model and the global model have different tensors."""
    names, own = weights.names(), {spec.name: spec for spec in weights.schema.tensors}
    covered = set()
    for spec in schema.tensors:
        if spec.name not in names:
            message = f"{spec.name!r} is in the global model but not in the script's"
            raise _mismatch(message)
        mine = own[names[spec.name]]
        if mine.shape != spec.shape:
            message = f"{list(spec.shape)} in the global model, {list(mine.shape)} in the script's"
            raise _mismatch(f"{spec.name!r} is {message}")
        if (mine.kind == "integer") != (spec.kind == "integer"):
            message = f"{spec.dtype} in the global model, {mine.dtype} in the script's"
            raise _mismatch(f"{spec.name!r} is {message}")
        if mine.name in covered:
            message = f"{' and '.join(map(repr, (mine.name, *mine.aliases)))} are tied"
            raise _mismatch(f"{message} in the script's model but not in the global one")
        covered.add(mine.name)
    missing = sorted(own.keys() - covered)
    if missing:
        message = f"{missing[0]!r} is in the script's model but not in the global one"
        raise _mismatch(message)


def _mismatch(message: str) -> ContractError:
    return ContractError("SchemaMismatch", f"{message}; build the same model in every role")
