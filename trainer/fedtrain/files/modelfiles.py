"""The files of a model: one safetensors file, or shards with an index in Hugging Face's format.

    model-00001-of-00002.safetensors, model-00002-of-00002.safetensors, and
    model.safetensors.index.json: {"metadata": {"total_size": n}, "weight_map": {tensor: file}}

`open_model` checks an index: the index may only name files in its own folder, and the headers of
these files must list the same tensors. The documentation of transformers describes the format of
the index ("Sharded checkpoints").
"""

import json
import os
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from pathlib import Path
from types import MappingProxyType
from typing import Self

from fedtrain.common import file_status
from fedtrain.contract import MODEL_FILE, MODEL_INDEX_FILE
from fedtrain.files import git_lfs
from fedtrain.files.digest import Digest, new_hash, tensor_tiles
from fedtrain.files.layout import Array, TensorFileError, TensorInfo, reject_duplicates
from fedtrain.files.tensorfile import TensorFile, bytes_of, read_text

SUFFIX = ".safetensors"
INDEX_SUFFIX = ".index.json"
INDEX_LIMIT = 64 * 1024 * 1024
"""Largest index in bytes, enough for half a million tensors with long names."""

MAX_SHARDS = 512
"""Limit for a model's number of files, all open at once; the largest checkpoints have about 200."""


class ModelFiles:
    """A model opened for reading, in one file or several; a context manager.

    tensors: the model's tensors, sorted by name; `begin` and `end` are offsets in the tensor's own
    file. size: bytes of all files of the model.
    """

    def __init__(self, files: Iterable[TensorFile]) -> None:
        self._files = tuple(files)
        self._file_of = {name: file for file in self._files for name in file.tensors}
        self.size = sum(file.size for file in self._files)
        self.tensors: Mapping[str, TensorInfo] = MappingProxyType(
            {name: self._file_of[name].tensors[name] for name in sorted(self._file_of)}
        )

    def read(self, name: str, start: int = 0, stop: int | None = None) -> Array:
        """Return elements [start, stop) of the flattened tensor `name`, with BF16 as uint16."""
        return self._file_of[name].read(name, start, stop)

    def read_into(self, name: str, start: int, out: Array) -> None:
        """Fill the contiguous array `out` with the tensor's elements, beginning at `start`."""
        self._file_of[name].read_into(name, start, out)

    def evict(self, name: str, start: int, stop: int) -> None:
        """Let the page cache drop a tensor's elements [start, stop)."""
        self._file_of[name].evict(name, start, stop)

    def close(self) -> None:
        for file in self._files:
            file.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def open_model(path: str | os.PathLike[str], *, links: bool = False) -> ModelFiles:
    """Open the model at `path`: a file, an index, or a folder with model.safetensors or an index.

    As in Transformers, model.safetensors takes precedence over an index. `links` allows symbolic
    and hard links, as in the Hugging Face cache; shards are then looked up next to the link, not
    its target. Raises TensorFileError if the model is missing or invalid.
    """
    place = Path(path)
    if file_status.is_dir(place):
        whole = place / MODEL_FILE
        place = whole if os.path.lexists(whole) else place / MODEL_INDEX_FILE
        if not os.path.lexists(place):
            message = f"{MODEL_FILE} and {MODEL_INDEX_FILE} do not exist"
            raise TensorFileError("FileMissing", message)
    if not place.name.endswith(INDEX_SUFFIX):
        return ModelFiles([_open_file(place, links)])
    weight_map = _read_weight_map(place, links)
    with ExitStack() as opened:
        files: dict[str, TensorFile] = {}
        for name in sorted(set(weight_map.values())):
            files[name] = opened.enter_context(_open_file(place.parent / name, links))
        _check_index(weight_map, files)
        opened.pop_all()
    return ModelFiles(files.values())


def digest_model(model: ModelFiles, algorithm: str) -> str:
    """The digest of all tensors, which does not depend on how the tensors are spread over files."""
    digest = Digest(algorithm)
    for name, info in model.tensors.items():
        for index, start, stop in tensor_tiles(info):
            tile = new_hash(algorithm, bytes_of(model.read(name, start, stop))).digest()
            digest.update(name, info.dtype, info.shape, index, tile)
    return digest.hexdigest()


def shard_name(number: int, count: int, whole: str = MODEL_FILE) -> str:
    """File name of shard `number` (from 0) of `count`; "model.safetensors" for a single shard.

    >>> shard_name(0, 3)
    'model-00001-of-00003.safetensors'
    """
    if count == 1:
        return whole
    return f"{whole.removesuffix(SUFFIX)}-{number + 1:05d}-of-{count:05d}{SUFFIX}"


def index_text(files: Mapping[str, Iterable[TensorInfo]]) -> str:
    """The text of a model's index file. files: the tensors of each file, by file name."""
    weight_map: dict[str, str] = {}
    total = 0
    for file, tensors in files.items():
        for info in tensors:
            if weight_map.setdefault(info.name, file) != file:
                raise ValueError(f"{info.name!r} is in both {weight_map[info.name]} and {file}")
            total += info.nbytes
    document = {"metadata": {"total_size": total}, "weight_map": weight_map}
    return json.dumps(document, indent=2, sort_keys=True) + "\n"


def _resolve(path: Path, links: bool) -> Path:
    return Path(os.path.realpath(path)) if links else path


def _open_file(path: Path, links: bool) -> TensorFile:
    """Open one file of a model. Raises TensorFileError with the file's name."""
    try:
        return TensorFile.open(_resolve(path, links), one_name=not links)
    except TensorFileError as error:
        if error.reason in ("NotARegularFile", "HardLinked"):
            raise
        named = str(error) if error.file == path.name else f"{path.name}: {error}"
        raise TensorFileError(error.reason, git_lfs.explain_pointer(path) or named) from None


def _read_weight_map(path: Path, links: bool) -> dict[str, str]:
    """Read the file name of each tensor from an index. Raises TensorFileError."""
    try:
        text = read_text(_resolve(path, links), INDEX_LIMIT)
        document = json.loads(text, object_pairs_hook=reject_duplicates)
    except TensorFileError:
        raise
    except (ValueError, RecursionError) as error:
        message = git_lfs.explain_pointer(path) or f"{path.name} is not JSON: {error}"
        raise TensorFileError("IndexInvalid", message) from None
    weight_map = document.get("weight_map") if isinstance(document, dict) else None
    if not isinstance(weight_map, dict) or not weight_map:
        raise TensorFileError("IndexInvalid", f"{path.name} has no weight_map")
    for name, file in weight_map.items():
        if not isinstance(file, str) or not _is_plain_name(file):
            shown = ascii(file)[:80]
            message = f"{path.name} puts {name[:80]!a} into {shown}, not a file beside it"
            raise TensorFileError("IndexInvalid", message)
    count = len(set(weight_map.values()))
    if count > MAX_SHARDS:
        message = f"{path.name} names {count} files, more than {MAX_SHARDS}"
        raise TensorFileError("IndexInvalid", message)
    return weight_map


def _is_plain_name(name: str) -> bool:
    return (
        name.endswith(SUFFIX)
        and name.isprintable()
        and len(os.fsencode(name)) <= 255
        and not set(name) & {"/", "\\"}
    )


def _check_index(weight_map: Mapping[str, str], files: Mapping[str, TensorFile]) -> None:
    """Raises TensorFileError unless each file holds exactly the tensors that the index names."""
    for name, file in weight_map.items():
        if name not in files[file].tensors:
            message = f"{file} does not hold {name[:80]!a}, which the index puts there"
            raise TensorFileError("IndexMismatch", message)
    for file, opened in files.items():
        for name in opened.tensors:
            if weight_map.get(name) != file:
                message = f"{file} holds {name[:80]!a}, which the index does not put there"
                raise TensorFileError("IndexMismatch", message)
