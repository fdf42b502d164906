"""Tells lines that were appended to a file, which take nothing back, from any other change."""

import sys
from pathlib import Path

from blake3 import blake3

from fedtrain.recipes.data.formats import FORMATS, Layout

_BLOCK = 1 << 20
# The longer ones are those of UTF-16, in the byte order that hides the break behind a zero.
_LAST_BREAKS = (b"\n", b"\r", b"\n\0", b"\r\0")
_FIRST_BREAKS = (b"\n", b"\r", b"\0\n", b"\0\r")


def hash_start(path: Path, size: int = sys.maxsize) -> str:
    """The digest that a file had when it ended after `size` bytes. Raises OSError."""
    digest = blake3()
    with path.open("rb") as file:
        while block := file.read(min(_BLOCK, size - file.tell())):
            digest.update(block)
    return digest.hexdigest(16)


def has_grown(path: Path, size: int, digest: str) -> bool:
    """Whether a CSV or JSON Lines file still begins with these bytes. Raises OSError."""
    form = FORMATS.get(path.suffix.lower())
    if form is None or form.is_one_value or form.layout not in (Layout.JSON, Layout.DELIMITED):
        return False
    return path.stat().st_size >= size and hash_start(path, size) == digest


def has_only_new_lines(path: Path, size: int, digest: str) -> bool:
    """Like `has_grown`, but a last line without a break must not have been continued, because
    that changes its record."""
    if not has_grown(path, size, digest):
        return False
    with path.open("rb") as file:
        start = file.seek(max(0, size - 2))
        before = file.read(size - start)
        after = file.read(2)
    if not before or not after:
        return True
    return before.endswith(_LAST_BREAKS) or after.startswith(_FIRST_BREAKS)
