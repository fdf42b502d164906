"""Which files travel between a site and the gateway, and how uploads are split into chunks.

A chunk is a byte range of a file, sent in one request with the header `Fedtrain-CRC32`. A POST has
the range in its query, and a PUT in `Content-Range`. Chunks may arrive in any order and more than
once.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Self

from fedtrain import contract

MAX_CHUNK_BYTES = 32 * 1024 * 1024
"""Maximum size of a chunk in bytes; a chunk is smaller if a proxy accepts less."""

CRC_HEADER = "Fedtrain-CRC32"
"""Header with the CRC-32 of the chunk's bytes, as 8 hexadecimal digits."""

_PART = r"[A-Za-z0-9_][A-Za-z0-9_ .+-]{0,127}"
_BASE_PATH = re.compile(rf"{_PART}(/{_PART}){{0,3}}")
_RANGE = re.compile(r"bytes ([0-9]{1,18})-([0-9]{1,18})/([0-9]{1,18})")
_EMPTY = "bytes */0"


def is_base_file(name: str) -> bool:
    """Whether `name` is a relative path that stays inside its folder, and names safetensors, a
    config or a tokenizer's file."""
    # The contract's patterns allow any depth, length and characters.
    is_plain = _BASE_PATH.fullmatch(name) is not None
    # All sites get the same files, and agents refuse any others than these.
    return is_plain and contract.is_base_file(name, contract.EARLY_BASE_FILES)


@dataclass(frozen=True, slots=True, order=True)
class Chunk:
    """The bytes [start, stop) of a file with `total` bytes."""

    start: int
    stop: int
    total: int

    @property
    def size(self) -> int:
        return self.stop - self.start

    @property
    def content_range(self) -> str:
        """The value of `Content-Range`; the only chunk of an empty file is `bytes */0`."""
        return f"bytes {self.start}-{self.stop - 1}/{self.total}" if self.total else _EMPTY

    @property
    def query(self) -> dict[str, str]:
        return {"start": str(self.start), "stop": str(self.stop), "total": str(self.total)}

    @classmethod
    def from_query(cls, query: Mapping[str, str]) -> Self:
        """Read the range in a request's query. Raises ValueError."""
        texts = [query.get(name, "") for name in ("start", "stop", "total")]
        if not all(re.fullmatch("[0-9]{1,18}", text) for text in texts):
            raise ValueError("the query needs the whole numbers start, stop and total")
        start, stop, total = map(int, texts)
        if not (start < stop <= total or start == stop == total == 0):
            raise ValueError(f"bytes {start} to {stop} are not a part of a file of {total} bytes")
        return cls(start, stop, total)

    @classmethod
    def from_content_range(cls, header: str) -> Self:
        """Read the value of `Content-Range`. Raises ValueError."""
        if header == _EMPTY:
            return cls(0, 0, 0)
        found = _RANGE.fullmatch(header)
        if found is None:
            raise ValueError(f"Content-Range: {header[:80]!r} is not like bytes 0-99/1000")
        first, last, total = map(int, found.groups())
        if not first <= last < total:
            raise ValueError(f"Content-Range: {header!r} is not a part of the file")
        return cls(first, last + 1, total)


def format_crc(crc: int) -> str:
    """The value of the header `Fedtrain-CRC32`."""
    return f"{crc:08x}"


def missing_chunks(
    total: int, arrived: Iterable[Chunk], size: int = MAX_CHUNK_BYTES
) -> Iterator[Chunk]:
    """The chunks of at most `size` bytes that must still be sent of a file with `total` bytes."""
    done = sorted(arrived)
    if total == 0 and not done:
        yield Chunk(0, 0, 0)
    at = 0
    for piece in [*done, Chunk(total, total, total)]:
        for start in range(at, piece.start, size):
            yield Chunk(start, min(start + size, piece.start), total)
        at = max(at, piece.stop)
