"""The audit log's file, `audit/log.jsonl` in the agent's folder: one JSON object per line.

Each entry has a `number`, a `time`, an `event`, and in `previous` the SHA-256 of the line before.
`audit/head` repeats the number and digest of the last line. New entries continue from there, so a
removed or changed last line leaves a break in the chain that later entries do not cover up.
"""

import contextlib
import hashlib
import itertools
import json
import math
import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO

import pydantic_core

from fedoperator.common import files
from fedtrain.common import atomic, locks

FOLDER = "audit"
LOG_FILE = "log.jsonl"
HEAD_FILE = "head"

TORN_LINE = "torn line"
"""The event that follows an incomplete line, which a crash has left."""
MISMATCH = "mismatch"
"""The event that preserves a consent's `status.log` if the log lacks that entry."""

Entry = dict[str, Any]

_MARK = re.compile("([1-9][0-9]{0,17}):(sha256:[0-9a-f]{64})")
_BLOCK_SIZE = 2**14


@dataclass(frozen=True, slots=True)
class Mark:
    """Identifies an entry, and through the chain all entries before it."""

    number: int
    digest: str

    def __str__(self) -> str:
        return f"{self.number}:{self.digest}"


START = Mark(0, "")
"""What the first entry follows."""


def append(root: Path, event: str, fields: Mapping[str, object]) -> Mark:
    """Add an entry to the log in the agent's folder `root`, and return once it is on disk.

    Threads and processes may call this concurrently. Raises OSError, and the caller must then not
    do what it wanted to record.

    Args:
        event: What happens, such as "trial".
        fields: JSON values, which may be untrusted. The table and the CSV have columns for
            `training`, `uid`, `participant`, `role`, `round`, `bytes`, `digest`, `epsilon` and
            `metrics`, and show all others as details.
    """
    assert not fields.keys() & {"number", "time", "event", "previous"}
    folder = root / FOLDER
    folder.mkdir(exist_ok=True)
    flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    with open(os.open(folder / LOG_FILE, flags, 0o660), "r+b", buffering=0) as file:
        locks.take_lock(file.fileno(), folder / LOG_FILE)
        size = file.seek(0, os.SEEK_END)
        if size == 0:
            atomic.sync_folder(folder)
            atomic.sync_folder(root)
        written = next((mark for mark, _ in _parse_backwards(file)), START)
        # Of two marks with the same number, `max` takes the head's.
        last = max(read_head(root), written, key=lambda mark: mark.number)
        text = b"\n" if next(_split_backwards(file)) else b""
        entries = [(event, fields)]
        if torn := _read_torn_end(file):
            entries.insert(0, (TORN_LINE, {"bytes": len(torn), "digest": hash_line(torn)}))
        for name, values in entries:
            line = _encode(last, name, values)
            text, last = text + line + b"\n", Mark(last.number + 1, hash_line(line))
        _write(file, text, size)
        # A head that lags behind does no harm, so it need not be durable.
        with contextlib.suppress(OSError):
            atomic.replace_file(folder / HEAD_FILE, f"{last}\n", mode=0o660)
        return last


def read_lines(root: Path) -> Iterator[bytes]:
    """The lines of the log, without their line breaks; none if it is missing. Raises OSError."""
    with contextlib.suppress(FileNotFoundError), _open(root) as file:
        start, rest = 0, b""
        while block := _read_block(file, start, _BLOCK_SIZE + len(rest)):
            *lines, rest = (rest + block).split(b"\n")
            yield from lines
            start += len(block)
        if rest:
            yield rest


def read_entries(root: Path) -> Iterator[Entry]:
    """The entries of the log, oldest first, without checking the chain. Raises OSError."""
    return (entry for line in read_lines(root) if (entry := parse(line)) is not None)


def read_backwards(root: Path) -> Iterator[tuple[Mark, Entry]]:
    """The entries of the log, newest first. Raises OSError."""
    with contextlib.suppress(FileNotFoundError), _open(root) as file:
        yield from _parse_backwards(file)


def has_entry(root: Path, mark: Mark) -> bool:
    """Whether the log has this very entry, which is quick for a recent one. Raises OSError."""
    return any(found == mark for found, _ in read_backwards(root))


def read_head(root: Path) -> Mark:
    """The last entry according to `audit/head`, or START if that file is missing or damaged."""
    try:
        with files.open_regular(root / FOLDER / HEAD_FILE) as file:
            return parse_mark(file.read(128).decode())
    except OSError, ValueError:
        return START


def parse_mark(text: str) -> Mark:
    """The inverse of `str(mark)`. Raises ValueError."""
    if (found := _MARK.fullmatch(text.strip())) is None:
        raise ValueError(f"{text[:100]!r} is not of the form NUMBER:sha256:DIGEST")
    return Mark(int(found[1]), found[2])


def parse(line: bytes) -> Entry | None:
    """The entry in a line, or None if it has none."""
    try:
        entry = _parse_json(line)
        has_texts = type(entry["time"]) is type(entry["event"]) is type(entry["previous"]) is str
        return entry if has_texts and type(entry["number"]) is int else None
    except ValueError, RecursionError, KeyError, TypeError:
        return None


def _parse_json(line: bytes) -> Entry:
    try:
        entry: Entry = pydantic_core.from_json(line)  # several times faster than `json`
    except ValueError:  # it rejects some lines that `_encode` writes, such as lone surrogates
        entry = json.loads(line)
    return entry


def hash_line(line: bytes) -> str:
    return f"sha256:{hashlib.sha256(line).hexdigest()}"


def _open(root: Path) -> BinaryIO:
    return files.open_regular(root / FOLDER / LOG_FILE)


def _read_block(file: BinaryIO, start: int, size: int) -> bytes:
    try:
        return os.pread(file.fileno(), size, start)
    except PermissionError:
        if file.writable():  # this is `append`, which would wait for itself
            raise
        # SMB refuses to read while another process has the lock, so wait for that one.
        with locks.hold_lock(Path(file.name), shared=True):
            return os.pread(file.fileno(), size, start)


def _encode(previous: Mark, event: str, fields: Mapping[str, object]) -> bytes:
    """A line of printable ASCII, so that even `cat` shows untrusted text safely."""
    time = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    given = {name: _make_finite(value) for name, value in fields.items() if value is not None}
    entry = {"number": previous.number + 1, "time": time, "event": event, **given}
    return json.dumps({**entry, "previous": previous.digest}, separators=(",", ":")).encode()


def _make_finite(value: object) -> object:
    """Replace NaN and infinity, which JSON lacks, by their names."""
    if isinstance(value, Mapping):
        return {name: _make_finite(one) for name, one in value.items()}
    if isinstance(value, list | tuple):
        return [_make_finite(one) for one in value]
    return str(value) if isinstance(value, float) and not math.isfinite(value) else value


def _write(file: BinaryIO, text: bytes, size: int) -> None:
    """Append `text` durably, or cut the file back to its `size`, for example on a full disk."""
    try:
        while text:
            text = text[file.write(text) :]
        os.fsync(file.fileno())
    except OSError:
        file.truncate(size)
        raise


def _read_torn_end(file: BinaryIO) -> bytes:
    """What follows the last entry. It has several lines if an earlier repair was cut short too."""
    lines = itertools.takewhile(lambda line: parse(line) is None, _split_backwards(file))
    return b"\n".join(reversed(list(lines))).removesuffix(b"\n")


def _parse_backwards(file: BinaryIO) -> Iterator[tuple[Mark, Entry]]:
    for line in _split_backwards(file):
        if (entry := parse(line)) is not None:
            yield Mark(entry["number"], hash_line(line)), entry


def _split_backwards(file: BinaryIO) -> Iterator[bytes]:
    """The lines from last to first, starting with what follows the last line break."""
    end, rest = file.seek(0, os.SEEK_END), b""
    while end:
        start = max(0, end - _BLOCK_SIZE)
        rest, *lines = (_read_block(file, start, end - start) + rest).split(b"\n")
        yield from reversed(lines)
        end = start
    yield rest
