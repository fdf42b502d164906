"""Sets torch's checkpoint writer up to need little host memory, and to touch each byte once."""

import contextlib
import io
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import torch
from blake3 import blake3
from torch.distributed.checkpoint.filesystem import FileSystem, FileSystemWriter

from fedtrain.files import page_cache

_SINGLE_FILE_BYTES = 64 << 20
"""The writer keeps its host copies of all tensors of a file, so a larger checkpoint gets a file for
each tensor. A smaller one does not, because flushing many tiny files takes longer."""
_BLOCK = 1 << 19
"""So many bytes are still in the processor's cache when they are written, after being hashed."""


@contextlib.contextmanager
def open_writer(path: Path, tensors: Mapping[str, Any]) -> Iterator[tuple[Any, dict[str, Any]]]:
    """Yield the writer, and the [size, BLAKE3] of each file of tensors once it has written them.

    The caller flushes the files afterwards, so that the disk works while the next one is written.
    """
    size = sum(tensor.numel() * tensor.element_size() for tensor in tensors.values())
    is_small = size <= _SINGLE_FILE_BYTES
    writer = FileSystemWriter(path, single_file_per_rank=is_small, sync_files=False)
    writer.fs = hashing = _HashingFileSystem()
    had_checksums = torch.serialization.get_crc32_options()
    torch.serialization.set_crc32_options(False)  # torch never checks them
    try:
        yield writer, hashing.written
    finally:
        torch.serialization.set_crc32_options(had_checksums)


class _HashingFileSystem(FileSystem):
    def __init__(self) -> None:
        self.written: dict[str, Any] = {}

    @contextlib.contextmanager
    def create_stream(self, path: str | os.PathLike[str], mode: str) -> Iterator[io.IOBase]:
        if Path(path).suffix != ".distcp":
            with super().create_stream(path, mode) as stream:
                yield stream
            return
        with _HashingFile(path) as file:
            yield file
        self.written[Path(path).name] = [file.size, file.digest.hexdigest()]


class _HashingFile(io.FileIO):
    def __init__(self, path: str | os.PathLike[str]) -> None:
        super().__init__(path, "wb")
        self.size, self.digest = 0, blake3()

    def write(self, data: Any) -> int:
        whole = memoryview(data).cast("B")
        for start in range(0, len(whole), _BLOCK):
            block = whole[start : start + _BLOCK]
            self.digest.update(block)
            while block:
                block = block[super().write(block) :]
        self.size += len(whole)
        return len(whole)

    def close(self) -> None:
        if not self.closed:
            page_cache.start_writeback(self.fileno(), 0, 0)
        super().close()
