"""Sets torch's checkpoint writer up to need little host memory, and to touch each byte once."""

import contextlib
import io
import os
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch
from blake3 import blake3
from torch.distributed.checkpoint.filesystem import FileSystem, FileSystemWriter
from torch.distributed.checkpoint.planner import SavePlan, SavePlanner, WriteItem
from torch.distributed.checkpoint.storage import WriteResult
from torch.futures import Future

from fedtrain.files import page_cache

_FILE_BYTES = 64 << 20
"""The most in a file of several tensors, because the writer keeps its host copies of them all. A
file for each tensor would take longer to flush, and a large adapter has thousands."""
_BLOCK = 1 << 19
"""So many bytes are still in the processor's cache when they are written, after being hashed."""


@contextlib.contextmanager
def open_writer(path: Path) -> Iterator[tuple[Any, dict[str, Any]]]:
    """Yield the writer, and the [size, BLAKE3] of each file of tensors once it has written them.

    The caller flushes the files afterwards, so that the disk works while the next one is written.
    """
    writer = _GroupingWriter(path, single_file_per_rank=True, sync_files=False)
    writer.fs = hashing = _HashingFileSystem()
    had_checksums = torch.serialization.get_crc32_options()
    torch.serialization.set_crc32_options(False)  # torch never checks them
    try:
        yield writer, hashing.written
    finally:
        torch.serialization.set_crc32_options(had_checksums)


class _GroupingWriter(FileSystemWriter):
    """Writes a rank's tensors to files of at most `_FILE_BYTES`, or of one larger tensor."""

    def write_data(self, plan: SavePlan, planner: SavePlanner) -> Future[list[WriteResult]]:
        results: list[WriteResult] = []
        for number, items in enumerate(_group_items(plan.items)):
            names = replace(plan.storage_data, prefix=f"{plan.storage_data.prefix}{number}_")
            part = replace(plan, items=items, storage_data=names)
            results += super().write_data(part, planner).wait()
        done: Future[list[WriteResult]] = Future()
        done.set_result(results)
        return done


def _group_items(items: Iterable[WriteItem]) -> list[list[WriteItem]]:
    groups: list[list[WriteItem]] = []
    size = 0
    for item in items:
        own = 0
        if (tensor := item.tensor_data) is not None:  # its chunk is this rank's shard
            own = tensor.chunk.sizes.numel() * tensor.properties.dtype.itemsize
        if not groups or size + own > _FILE_BYTES:
            groups.append([])
            size = 0
        groups[-1].append(item)
        size += own
    return groups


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
