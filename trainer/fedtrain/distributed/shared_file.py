"""A safetensors file that all ranks of a participant write together, and publish with its folder.

Rank 0 creates the folder and the file in its full size. Each rank writes and flushes its own
elements, then rank 0 renames the folder. If a participant has a single process, this process writes
the whole file.
"""

import functools
import hashlib
import os
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from fedtrain.contract import RECEIPT_FILE, TILE_BYTES
from fedtrain.distributed.collective import Ranks
from fedtrain.distributed.sharded_digest import ContentMismatch, PieceHashes, joint_digest
from fedtrain.errors import ContractError, TryAgain
from fedtrain.files import page_cache, publication, tensorfile
from fedtrain.files.layout import Array, TensorFileError, TensorInfo, encode_header, numpy_dtype
from fedtrain.files.tensorfile import TensorFile, TensorWriter, bytes_of, split_pieces


class SharedPublication:
    """`publication.Publication` for all ranks; only rank 0 creates and renames the folder."""

    def __init__(
        self, ranks: Ranks, folder: Path, receipt: str = RECEIPT_FILE, label: str = ""
    ) -> None:
        self._ranks = ranks
        self._parent = folder.parent
        # On ranks other than 0, `Publication` makes only a name, and no folder.
        self._publication = publication.Publication(folder, receipt, label)
        self.path = self._publication.path

    def __enter__(self) -> Self:
        if self._ranks.rank == 0:
            self._publication.__enter__()
        self.path = self._parent / self._ranks.broadcast(self.path.name)
        if self._ranks.rank != 0:
            publication.refresh_path(self.path)
        return self

    def commit(self, text: str, files: Mapping[str, str] | None = None) -> str:
        """Publish the folder like `Publication.commit`, after every rank has called `commit`."""
        self._ranks.gather(None)
        committed = self._publication.commit(text, files) if self._ranks.rank == 0 else ""
        return str(self._ranks.broadcast(committed))

    def __exit__(self, *exception: object) -> None:
        if self._ranks.rank == 0:
            self._publication.__exit__(*exception)


class SharedWriter:
    """A new safetensors file at `path`; a context manager that closes it, and never removes it.

    The constructor and `digest` are collective. algorithm: algorithm of the file's digest, or None
    for a file that needs no digest. lasting: whether the file must survive a power failure.
    overwrite: whether `path` may exist; such a file keeps its blocks, and its old bytes until
    they are written. Raises OSError (ENOSPC) if there is not enough space, and
    ContractError if the ranks' models have different tensors.
    """

    def __init__(
        self,
        ranks: Ranks,
        path: Path,
        tensors: tuple[TensorInfo, ...],
        metadata: Mapping[str, str] | None = None,
        algorithm: str | None = "sha256",
        *,
        lasting: bool = True,
        overwrite: bool = False,
    ) -> None:
        self._ranks = ranks
        # With NFS, ranks on other nodes see a rank's data only after the rank has flushed the file.
        self._flushes = lasting or ranks.world > 1
        self._path = path
        self._infos = {info.name: info for info in tensors}
        self._pieces = None if algorithm is None else PieceHashes(algorithm)
        header = encode_header(tensors, metadata)
        self._data_begin = len(header)
        self._fd = -1
        self._unflushed = 0
        self.size = self._data_begin + max((info.end for info in tensors), default=0)
        _check_same_headers(ranks.gather(hashlib.sha256(header).digest()))
        if ranks.rank == 0:
            if overwrite and not _is_reusable(path):
                path.unlink(missing_ok=True)
            empty = TensorWriter(path, tensors, metadata, algorithm=None, overwrite=overwrite)
            empty.close(flush=self._flushes)
        ranks.gather(None)
        # Open the file only for writing. An NFS client that may also read would load the page
        # around a small write, and write the whole page back over newer data of other nodes.
        self._fd = os.open(path, os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC)

    def write(self, name: str, start: int, array: Array) -> None:
        """Write `array` to the file, from element `start` of the flattened tensor `name` on.

        If the file is flushed, the disk begins to write after every `TILE_BYTES`, so that the flush
        in `digest` is short.
        """
        info = self._infos[name]
        item = numpy_dtype(info.dtype).itemsize
        for at, data in split_pieces(info, start, array):
            if self._pieces is not None:
                self._pieces.add(info, at, data)
            tensorfile.write_fully(self._fd, self._data_begin + info.begin + at * item, data)
            self._unflushed += len(data)
        if self._flushes and self._unflushed >= TILE_BYTES:
            page_cache.start_writeback(self._fd, 0, 0)
            self._unflushed = 0

    def digest(self) -> str:
        """The file's digest, the same on every rank; collective.

        Raises TryAgain if the file differs from the written data, ValueError for missing elements.
        """
        assert self._pieces is not None, "the file was opened without a digest"
        if self._flushes:
            os.fsync(self._fd)
        with ExitStack() as opened:

            @functools.cache
            def file() -> TensorFile:
                # Open the file after all ranks have flushed, when NFS shows the other nodes' data.
                return opened.enter_context(TensorFile.open(self._path))

            def read(name: str, start: int, stop: int) -> memoryview:
                return bytes_of(file().read(name, start, stop))

            try:
                return joint_digest(self._ranks, self._infos, self._pieces, read, whole=True)
            except ContentMismatch as error:
                message = f"{self._path.name} does not hold what was written: {error}"
                raise TryAgain("ExchangeFailed", message) from error

    def close(self, *, flush: bool = True) -> None:
        """Close the file; flush it first if it must last, or if several ranks write it."""
        if self._fd >= 0:
            try:
                if flush and self._flushes:
                    os.fsync(self._fd)
            finally:
                os.close(self._fd)
                self._fd = -1

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.close(flush=kind is None)


def _is_reusable(path: Path) -> bool:
    """Whether `path` is a writable file with no other name, such as a backup's."""
    try:
        os.close(tensorfile.open_regular(path))
    except TensorFileError:
        return False
    return os.access(path, os.W_OK)


def _check_same_headers(headers: list[bytes]) -> None:
    for rank, header in enumerate(headers):
        if header != headers[0]:
            raise ContractError(
                "ModelUnsupported",
                f"rounds(model): rank {rank} and rank 0 have different tensors; give each "
                "rank the whole model, or a shard of it",
            )
