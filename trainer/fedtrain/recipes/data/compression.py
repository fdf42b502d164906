"""Opens text files that are compressed with gzip or zstd, as if they were not."""

import gzip
import importlib
import io
import zlib
from pathlib import Path, PurePath
from typing import Any

from fedtrain.recipes.data.record_types import Location, unreadable_error

COMPRESSIONS = {".gz": (), ".zst": ("pyarrow",), ".zstd": ("pyarrow",)}
"""The extensions that may follow that of a text format, and the modules that they need."""
_BLOCK = 1 << 20


def is_compressed(path: PurePath) -> bool:
    return path.suffix.lower() in COMPRESSIONS


def strip_compression(path: PurePath) -> PurePath:
    """The name that a file has once it is decompressed."""
    return path.with_suffix("") if is_compressed(path) else path


def open_bytes(path: Path) -> io.BufferedReader:
    """Open a file. Reading a compressed one raises DataError if it is damaged or cut short."""
    return (
        io.BufferedReader(_Decompressor(path), _BLOCK) if is_compressed(path) else path.open("rb")
    )


class _Decompressor(io.RawIOBase):
    """A stream that can also go back, by starting again. Only odd rows of tables need that."""

    def __init__(self, path: Path) -> None:
        self._path, self._position = path, 0
        self._stream = self._open()

    def _open(self) -> Any:
        if self._path.suffix.lower() == ".gz":
            return gzip.open(self._path)
        arrow = importlib.import_module("pyarrow")  # It is slow to import, and has no annotations.
        return arrow.CompressedInputStream(self._path.open("rb"), "zstd")

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._position

    def readinto(self, buffer: Any) -> int:
        try:
            data = self._stream.read(len(buffer))
        except OSError, EOFError, zlib.error:
            cause = "the file is cut short, damaged, or not compressed as its extension says"
            raise unreadable_error(Location(self._path.name), cause) from None
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        assert whence != io.SEEK_END, "no reader looks for the end"
        target = offset + (self._position if whence == io.SEEK_CUR else 0)
        if target < self._position:
            self._stream.close()
            self._stream, self._position = self._open(), 0
        while self._position < target and self.read(min(_BLOCK, target - self._position)):
            pass
        return self._position

    def close(self) -> None:
        if hasattr(self, "_stream"):  # The constructor may have failed.
            self._stream.close()
        super().close()
