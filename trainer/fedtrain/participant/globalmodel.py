"""Reads the global model of a participant's task, to load the model and to compute deltas.

`Base` hashes the bytes that it reads, and `Base.verify` compares their digest with the digest in
the task.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from fedtrain.contract import SCHEMA_FILE, TILE_BYTES, ModelRef, parted_digest
from fedtrain.errors import ContractError, TryAgain
from fedtrain.files import codecs
from fedtrain.files.digest import algorithm_of
from fedtrain.files.layout import Array, TensorFileError, Tiles, item_size
from fedtrain.files.modelfiles import ModelFiles, open_model
from fedtrain.files.pairs import cut, narrowed
from fedtrain.files.schema import Schema
from fedtrain.files.tensorfile import bytes_of, read_text
from fedtrain.models.weights import TILE, Weights
from fedtrain.ranks.collective import Ranks
from fedtrain.ranks.pieces import Differs, Pieces, joint_digest


def opened(
    root: Path, model: ModelRef, ranks: Ranks, rank: int | None, *, hashed: bool = True
) -> "Base":
    """Open the global model `model` in `root` as a `Base`.

    Raises TryAgain (BaseUnreadable) if the schema or the tensors cannot be read.
    """
    folder = root / model.path
    try:
        schema = Schema.from_json(read_text(folder / SCHEMA_FILE))
        file = open_model(folder)
    except (OSError, ValueError) as error:
        raise TryAgain("BaseUnreadable", f"{model.path}: {error}") from error
    return Base(file, schema, model, ranks, rank, hashed=hashed)


class Base:
    """A global model that is open for reading; a context manager.

    rank: the LoRA rank of this participant, to which the global model's LoRA factors are truncated.
    hashed: whether to hash all bytes that are read; `verify` needs these hashes. schema: the global
    model's tensors, with LoRA factors of this participant's rank.
    """

    def __init__(
        self,
        file: ModelFiles,
        schema: Schema,
        model: ModelRef,
        ranks: Ranks,
        rank: int | None,
        *,
        hashed: bool = True,
    ) -> None:
        self.schema = narrowed(schema, rank)
        self._whole = schema
        self._shapes = {spec.name: spec.shape for spec in self.schema.tensors}
        self._file = file
        self._model = model
        self._ranks = ranks
        self._pieces = Pieces(algorithm_of(model.digest)) if hashed else None

    def __enter__(self) -> Self:
        sentence = self._whole.difference(self._file.tensors.values())
        if sentence is not None:
            self._file.close()
            raise TryAgain("BaseUnreadable", f"{self._model.path}: {sentence}")
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    def tiles(self, name: str) -> Tiles:
        """The values of tensor `name` in tiles, which the caller may read only once.

        bf16 becomes float32, because numpy has no bf16.
        """
        whole, own = self._file.tensors[name].shape, self._shapes[name]
        tiles = BaseTiles(self, name)
        return tiles if whole == own else cut(tiles, whole, own)

    def between(self, name: str, start: int, stop: int) -> Iterator[tuple[int, Array]]:
        """(start, values) pieces of a tensor's elements [start, stop), each within one tile."""
        info = self._file.tensors[name]
        tile = TILE_BYTES // item_size(info.dtype)
        at = start
        while at < stop:
            end = min(stop, at + TILE, (at // tile + 1) * tile)
            piece = self._read(name, at, end)
            if self._pieces is not None:
                self._pieces.add(info, at, bytes_of(piece))
            yield at, codecs.widened(piece) if info.dtype == "BF16" else piece
            at = end

    def count(self, name: str) -> int:
        return self._file.tensors[name].count

    def verify(self) -> None:
        """Compare the digest of the global model's files with the digest in the task; collective.

        Raises TryAgain if the digests differ.

        The digest covers the whole model, so `verify` reads the parts that no rank has read.
        `verify` also raises TryAgain if the files changed since a rank read them.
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
        except Differs as error:
            sentence = f"{self._model.path} was changed while it was read: {error}"
            raise TryAgain("BaseDigestMismatch", sentence) from error
        wanted, _ = parted_digest(self._model.digest)
        if digest != wanted:
            sentence = f"{self._model.path} has digest {digest}, not {wanted}"
            raise TryAgain("BaseDigestMismatch", sentence)

    def _read(self, name: str, start: int, stop: int) -> Array:
        try:
            return self._file.read(name, start, stop)
        except (OSError, TensorFileError) as error:
            raise TryAgain("BaseUnreadable", f"{self._model.path}: {error}") from error


@dataclass(frozen=True, slots=True)
class BaseTiles:
    """One tensor of the global model, read as a whole or in the range that a rank needs."""

    base: Base
    name: str

    def __iter__(self) -> Iterator[tuple[int, Array]]:
        return self.between(0, self.base.count(self.name))

    def between(self, start: int, stop: int) -> Iterator[tuple[int, Array]]:
        return self.base.between(self.name, start, stop)


def check_schema(schema: Schema, weights: Weights) -> None:
    """Raises ContractError if the script's model and the global model have different tensors."""
    names, own = weights.names(), {spec.name: spec for spec in weights.schema.tensors}
    covered = set()
    for spec in schema.tensors:
        if spec.name not in names:
            sentence = f"the global model has {spec.name!r}, the script's model has not"
            raise _mismatch(sentence, _ELSEWHERE)
        mine = own[names[spec.name]]
        if mine.shape != spec.shape:
            sentence = f"{list(spec.shape)} in the global model, {list(mine.shape)} in the script's"
            raise _mismatch(f"{spec.name!r} is {sentence}", _ELSEWHERE)
        if (mine.kind == "integer") != (spec.kind == "integer"):
            sentence = f"{spec.dtype} in the global model, {mine.dtype} in the script's"
            raise _mismatch(f"{spec.name!r} is {sentence}")
        covered.add(mine.name)
    missing = sorted(own.keys() - covered)
    if missing:
        sentence = f"the script's model has {missing[0]!r}, the global model has not"
        raise _mismatch(sentence, _ELSEWHERE)


_SAME = "build the same model in every role"
_ELSEWHERE = (
    f"{_SAME}; for a Hugging Face model, replace spec.model.claimName by spec.model.base with "
    "init: {}, and load fedtrain.base_model()"
)


def _mismatch(sentence: str, remedy: str = _SAME) -> ContractError:
    return ContractError("SchemaMismatch", f"{sentence}: {remedy}")
