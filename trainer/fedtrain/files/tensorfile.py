"""Reads safetensors files with strict checks, and writes them in pieces, without memory mapping.

A participant may publish anything: a symlink, a FIFO, a header of a million names, or a file that
shrinks while it is read. `TensorFile` opens only regular files without other hard links, and
accepts a header only if its tensors cover the file exactly. `TensorFile` reads with pread, so a
truncated file raises an error and never causes a SIGBUS. `TensorWriter` hashes the data as it
writes, to save a second read.
"""

import contextlib
import errno
import os
import stat
import struct
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import MappingProxyType, TracebackType
from typing import Self

import numpy as np

from fedtrain.contract import TILE_BYTES
from fedtrain.files import page_cache
from fedtrain.files.digest import Digest, Hash, new_hash, tensor_tiles
from fedtrain.files.layout import (
    HEADER_LIMIT,
    Array,
    TensorFileError,
    TensorInfo,
    encode_header,
    numpy_dtype,
    parse_header,
)
from fedtrain.files.publication import preallocate

PIECE_BYTES = 1024 * 1024
"""Number of bytes read or written at a time, so few that they are hashed in the CPU's cache."""


def open_regular(
    name: str | os.PathLike[str], dir_fd: int | None = None, *, one_name: bool = True
) -> int:
    """Open a regular file that is not a symbolic link.

    one_name: reject a file with other hard links. Raises TensorFileError if the file is missing,
    unreadable, not regular, or hard-linked (FileMissing, FileForbidden, NotARegularFile,
    HardLinked). Raises OSError for errors of the file system (EIO, ESTALE), which are not the
    participant's fault.
    """
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    shown = os.path.basename(os.fspath(name))
    try:
        fd = os.open(name, flags, dir_fd=dir_fd)
    except OSError as error:
        reasons = {
            errno.ENOENT: ("FileMissing", "does not exist"),
            errno.ENOTDIR: ("FileMissing", "does not exist"),
            errno.ELOOP: ("NotARegularFile", "is a symbolic link"),
            errno.ENXIO: ("NotARegularFile", "is not a regular file"),
            errno.EACCES: ("FileForbidden", "is not readable by this user"),
            errno.EPERM: ("FileForbidden", "is not readable by this user"),
            # A file's owner can lock the file with a lease, see fcntl(2).
            errno.EAGAIN: ("FileForbidden", "is locked by its owner"),
        }
        if error.errno not in reasons:
            raise
        reason, why = reasons[error.errno]
        raise TensorFileError(reason, f"{shown} {why}", file=shown) from None
    status = os.fstat(fd)
    if not stat.S_ISREG(status.st_mode):
        os.close(fd)
        raise TensorFileError("NotARegularFile", f"{shown} is not a regular file", file=shown)
    if one_name and status.st_nlink > 1:
        os.close(fd)
        raise TensorFileError(
            "HardLinked", f"{shown} has {status.st_nlink} hard links, not one", file=shown
        )
    return fd


def read_text(
    name: str | os.PathLike[str], limit: int = 64 * 1024 * 1024, dir_fd: int | None = None
) -> str:
    """Read a small text file that is no link, no pipe, and has at most `limit` bytes.

    Raises TensorFileError if the file is missing or of another kind, UnicodeDecodeError (a
    ValueError) if it is not UTF-8, and OSError if the volume fails.
    """
    fd = open_regular(name, dir_fd)
    try:
        size = os.fstat(fd).st_size
        if size > limit:
            shown = os.path.basename(os.fspath(name))
            raise TensorFileError(
                "SizeMismatch", f"{shown} has {size} bytes; the limit is {limit}", file=shown
            )
        text = bytearray(size)
        read_exactly(fd, 0, memoryview(text))
        return text.decode()
    finally:
        os.close(fd)


def read_exactly(fd: int, offset: int, out: memoryview) -> None:
    """Fill `out` with bytes from `offset` on. Raises TensorFileError if the file is too short."""
    done = 0
    while done < len(out):
        count = os.preadv(fd, [out[done:]], offset + done)
        if count == 0:
            raise TensorFileError("FileTruncated", "the file was truncated while it was read")
        done += count


def bytes_of(array: Array) -> memoryview:
    """The bytes of a contiguous array, without a copy."""
    return array.reshape(-1).view(np.uint8).data if array.size else memoryview(b"")


def split_pieces(info: TensorInfo, start: int, array: Array) -> Iterator[tuple[int, memoryview]]:
    """Split `array`, which begins at a tensor's element `start`, into pieces (element, bytes).

    Each piece of a tensor stays within one tile. Raises ValueError if the array does not fit the
    tensor.
    """
    dtype = numpy_dtype(info.dtype)
    if array.dtype != dtype or not 0 <= start <= start + array.size <= info.count:
        raise ValueError(f"{info.name}: {array.size} {array.dtype} at {start} do not fit {info}")
    flat = np.ascontiguousarray(array).reshape(-1)
    tile, piece = TILE_BYTES // dtype.itemsize, PIECE_BYTES // dtype.itemsize
    at = start
    while at < start + flat.size:
        stop = min(start + flat.size, at + piece, (at // tile + 1) * tile)
        yield at, bytes_of(flat[at - start : stop - start])
        at = stop


class TensorFile:
    """A safetensors file of unknown origin, open for reading; a context manager."""

    def __init__(self, fd: int, header_limit: int = HEADER_LIMIT) -> None:
        self._fd = fd
        self.size = os.fstat(fd).st_size
        prefix = bytearray(8)
        if self.size < 8:
            raise TensorFileError("HeaderInvalid", f"a file of {self.size} bytes has no header")
        read_exactly(fd, 0, memoryview(prefix))
        (length,) = struct.unpack("<Q", prefix)
        if length > (limit := min(header_limit, HEADER_LIMIT)):
            message = f"the header has {length} bytes; the limit is {limit}"
            raise TensorFileError("HeaderTooLarge", message)
        if 8 + length > self.size:
            raise TensorFileError("SizeMismatch", "the file ends inside its header")
        text = bytearray(length)
        read_exactly(fd, 8, memoryview(text))
        self.data_begin: int = 8 + length
        tensors, metadata = parse_header(bytes(text), self.size - self.data_begin)
        self.tensors: Mapping[str, TensorInfo] = MappingProxyType(tensors)
        self.metadata: Mapping[str, str] = MappingProxyType(metadata)

    @classmethod
    def open(
        cls,
        path_or_name: str | os.PathLike[str],
        dir_fd: int | None = None,
        *,
        header_limit: int = HEADER_LIMIT,
        one_name: bool = True,
    ) -> Self:
        """Open a safetensors file. Raises TensorFileError if the file is not valid."""
        fd = open_regular(path_or_name, dir_fd, one_name=one_name)
        try:
            return cls(fd, header_limit)
        except BaseException:
            os.close(fd)
            raise

    def read(self, name: str, start: int = 0, stop: int | None = None) -> Array:
        """Return elements [start, stop) of the flattened tensor `name`, with BF16 as uint16."""
        info = self.tensors[name]
        stop = info.count if stop is None else stop
        out = np.empty(max(0, stop - start), numpy_dtype(info.dtype))
        self.read_into(name, start, out)
        return out

    def read_into(self, name: str, start: int, out: Array) -> None:
        """Fill the contiguous array `out` with the tensor's elements, beginning at `start`."""
        info = self.tensors[name]
        dtype = numpy_dtype(info.dtype)
        if out.dtype != dtype or not 0 <= start <= start + out.size <= info.count:
            raise ValueError(f"{name}: {out.size} {out.dtype} at {start} are not in {info}")
        read_exactly(self._fd, self.data_begin + info.begin + start * dtype.itemsize, bytes_of(out))
        if info.dtype == "BOOL" and out.size and int(out.view(np.uint8).max()) > 1:
            raise TensorFileError("NotBoolean", f"{name[:80]!a} holds bytes other than 0, 1")

    def evict(self, name: str, start: int, stop: int) -> None:
        """Let the page cache drop a tensor's elements [start, stop)."""
        info = self.tensors[name]
        item = numpy_dtype(info.dtype).itemsize
        if stop > start:  # a length of 0 would mean the rest of the file
            begin = self.data_begin + info.begin + start * item
            page_cache.evict(self._fd, begin, (stop - start) * item)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class TensorWriter:
    """Writes a new safetensors file, in any order and from any thread.

    Tiles that are written from start to end are hashed on the way; `digest` reads the others back.
    As a context manager, it flushes and closes the file, or removes it after an exception. The
    default `mode` suits the exchange volume, `algorithm=None` skips hashing, and `overwrite` reuses
    an existing file's blocks. Raises OSError (ENOSPC) if there is not enough space.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        tensors: tuple[TensorInfo, ...],
        metadata: Mapping[str, str] | None = None,
        mode: int = 0o660,
        algorithm: str | None = "sha256",
        *,
        overwrite: bool = False,
    ) -> None:
        self._path = Path(path)
        self._algorithm = algorithm
        self._infos = {info.name: info for info in tensors}
        self._running: dict[tuple[str, int], tuple[Hash, int]] = {}
        self._hashes: dict[tuple[str, int], bytes | None] = {}
        self._lock = threading.Lock()
        header = encode_header(tensors, metadata)
        self._data_begin = len(header)
        self.size = len(header) + max((info.end for info in tensors), default=0)
        flags = os.O_NOFOLLOW if overwrite else os.O_EXCL
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | flags, mode)
        try:
            if os.fstat(self._fd).st_size > self.size:
                os.ftruncate(self._fd, self.size)
            preallocate(self._fd, self.size)
            write_fully(self._fd, 0, memoryview(header))
        except BaseException:
            self._discard()
            raise

    def write(self, name: str, start: int, array: Array) -> None:
        """Put `array` at element `start` of the flattened tensor `name`."""
        info = self._infos[name]
        item = numpy_dtype(info.dtype).itemsize
        for at, data in split_pieces(info, start, array):
            if self._algorithm is not None:
                self._hash(info, at, data)
            write_fully(self._fd, self._data_begin + info.begin + at * item, data)

    def _hash(self, info: TensorInfo, start: int, data: memoryview) -> None:
        item = numpy_dtype(info.dtype).itemsize
        tile, at = divmod(start, TILE_BYTES // item)
        key = (info.name, tile)
        length = min(TILE_BYTES, info.nbytes - tile * TILE_BYTES)
        with self._lock:
            running, reached = self._running.pop(key, (None, -1))
            self._hashes[key] = None
        if at == 0:
            running, reached = self._new_hash(), 0
        if running is None or reached != at * item:
            return
        running.update(data)
        reached += len(data)
        with self._lock:
            if reached == length:
                self._hashes[key] = running.digest()
            else:
                self._running[key] = running, reached

    def _new_hash(self) -> Hash:
        assert self._algorithm is not None, "the file was opened without a digest"
        return new_hash(self._algorithm)

    def read_back(self, name: str, out: Array) -> None:
        """Fill `out` with a whole tensor that `write` has written."""
        info = self._infos[name]
        if (out.dtype, out.size) != (numpy_dtype(info.dtype), info.count):
            raise ValueError(f"{name}: {out.size} {out.dtype} are not {info}")
        read_exactly(self._fd, self._data_begin + info.begin, bytes_of(out))

    def start_writeback(self, name: str, start: int, stop: int) -> None:
        """Begin to flush a tensor's elements [start, stop) to the disk; `close` waits for that."""
        info = self._infos[name]
        item = numpy_dtype(info.dtype).itemsize
        begin = self._data_begin + info.begin + start * item
        page_cache.start_writeback(self._fd, begin, (stop - start) * item)

    def flush(self) -> None:
        """Flush what has been written so far. After an OSError, the file must be discarded."""
        os.fsync(self._fd)

    def digest(self) -> str:
        """The digest of the whole file. Raises ValueError if a tile was never written."""
        assert self._algorithm is not None, "the file was opened without a digest"
        digest = Digest(self._algorithm)
        for info in self._infos.values():
            for index, tile in enumerate(self._tiles(info)):
                digest.update(info.name, info.dtype, info.shape, index, tile)
        return digest.hexdigest()

    def tiles(self) -> dict[str, bytes]:
        """Each tensor's tile hashes, 32 bytes each. Raises ValueError if a tile is unwritten."""
        return {info.name: b"".join(self._tiles(info)) for info in self._infos.values()}

    def _tiles(self, info: TensorInfo) -> Iterator[bytes]:
        item = numpy_dtype(info.dtype).itemsize
        for index, start, stop in tensor_tiles(info):
            if start < stop and (info.name, index) not in self._hashes:
                raise ValueError(f"{info.name}: no elements were written from {start} on")
            tile = self._hashes.get((info.name, index))
            if tile is None:
                tile = self._hash_from_disk(info.begin + start * item, (stop - start) * item)
            yield tile

    def _hash_from_disk(self, offset: int, length: int) -> bytes:
        tile = self._new_hash()
        buffer = memoryview(bytearray(min(length, PIECE_BYTES)))
        for at in range(0, length, PIECE_BYTES):
            piece = buffer[: min(PIECE_BYTES, length - at)]
            read_exactly(self._fd, self._data_begin + offset + at, piece)
            tile.update(piece)
        return tile.digest()

    def close(self, *, flush: bool = True) -> None:
        """Close the file, by default after flushing it to the disk."""
        if self._fd >= 0:
            try:
                if flush:
                    os.fsync(self._fd)
            except OSError:
                self._discard()
                raise
            fd, self._fd = self._fd, -1
            os.close(fd)  # NFS may report a failed write only here

    def _discard(self) -> None:
        os.close(self._fd)
        self._fd = -1
        with contextlib.suppress(OSError):
            self._path.unlink()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, _: BaseException | None, __: TracebackType | None
    ) -> None:
        if kind is None:
            self.close()
        elif self._fd >= 0:
            self._discard()


def write_fully(fd: int, offset: int, data: memoryview) -> None:
    """Write all of `data` at `offset`. Raises OSError."""
    done = 0
    while done < len(data):
        done += os.pwrite(fd, data[done:], offset + done)
