"""Opens text files in the encodings that Windows and spreadsheets write."""

import codecs
import re
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO

from fedtrain.recipes.data.record_types import (
    MAX_RECORD_CHARACTERS,
    Location,
    too_large_error,
    unreadable_error,
)

WINDOWS = "cp1252"
BLOCK = 1 << 16
BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose mark it starts with
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (codecs.BOM_UTF8, "utf-8-sig"),
)
UNDECODED = re.compile("[\ud800-\udfff]")
NOT_ASCII = re.compile(r"[^\x00-\x7f]")
# What other code pages look like when they are read as Windows-1252: whole words of accented
# letters (Cyrillic, Greek, East Asian), or symbols in a word (Central European, DOS, Mac).
IMPLAUSIBLE = re.compile(
    "[À-ÿ]{4,}|[a-z][ŠŽŸ„‚†‡ˆ‰‹›ƒ”³¹¿¾¥£][a-z]|[\udc80-\udcff]|[‚ƒ][^ -~\\s][‚ƒ]"
)


def open_text(path: Path, encoding: str) -> TextIO:
    """Open a file with any line ends; undecodable bytes become matches of `UNDECODED`."""
    wide = encoding.startswith(("utf-16", "utf-32"))
    return path.open(encoding=encoding, errors="surrogatepass" if wide else "surrogateescape")


def detect_encoding(path: Path, location: Location) -> str:
    """Return the encoding of the byte order mark, or else UTF-16, UTF-8 or Windows-1252.

    Raises:
        DataError: The file is not text, or its encoding is none of these.
    """
    with path.open("rb") as file:
        start = file.read(4096)
    for mark, encoding in BYTE_ORDER_MARKS:
        if start.startswith(mark):
            return encoding
    if start.startswith((b"PK\x03\x04", b"PAR1\x15", b"\xd0\xcf\x11\xe0", b"\x1f\x8b", b"%PDF-")):
        raise unreadable_error(
            location, "the file is not text; give it the extension of its format"
        )
    even, odd = start[::2].count(0), start[1::2].count(0)
    if max(even, odd) > len(start) / 8:
        return "utf-16-le" if odd > even else "utf-16-be"

    foreign, undecoded, _ = _count(path, "utf-8", UNDECODED)
    # Windows-1252 is hardly ever valid UTF-8 by chance, so a file with a fair share of valid
    # sequences is UTF-8 with some damaged records.
    if (foreign - undecoded) * 10 >= undecoded:
        return "utf-8"
    foreign, implausible, line = _count(path, WINDOWS, IMPLAUSIBLE)
    if implausible * 20 > foreign:
        raise unreadable_error(
            location.at(line), "the encoding is neither Unicode nor Windows-1252; save it as UTF-8"
        )
    return WINDOWS


def _count(path: Path, encoding: str, pattern: re.Pattern[str]) -> tuple[int, int, int]:
    """Count the characters outside ASCII and the matches, and find the line of the first match."""
    foreign, matches, line = 0, 0, 1
    with open_text(path, encoding) as file:
        while block := file.read(BLOCK):
            first = None if block.isascii() else pattern.search(block)
            if not matches:
                line += block.count("\n", 0, first.start() if first else None)
            if not block.isascii():
                foreign += len(NOT_ASCII.findall(block))
                matches += sum(map(len, pattern.findall(block)))
    return foreign, matches, line


def read_lines(file: TextIO, location: Location) -> Iterator[str]:
    """Yield the lines of a file, and refuse one above the limit before it is in memory."""
    number = 0
    while line := file.readline(MAX_RECORD_CHARACTERS + 1):
        number += 1
        if len(line.rstrip("\n")) > MAX_RECORD_CHARACTERS:
            raise too_large_error(location.at(number))
        # Files that were joined have a byte order mark in the middle, and DOS ends one with Ctrl-Z.
        yield line.lstrip("\ufeff").rstrip("\x1a")
