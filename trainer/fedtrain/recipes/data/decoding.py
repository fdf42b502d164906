"""Opens text files in the encodings that Windows and spreadsheets write."""

import codecs
import functools
import io
import re
from pathlib import Path
from typing import Any, TextIO

from fedtrain.contract import TEXT_ENCODINGS, normalize_encoding
from fedtrain.recipes.data import remedies
from fedtrain.recipes.data.code_pages import NOT_ASCII, name_code_page
from fedtrain.recipes.data.compression import open_bytes
from fedtrain.recipes.data.formats import get_format
from fedtrain.recipes.data.record_types import MAX_RECORD_CHARACTERS, Location, unreadable_error

WINDOWS = "cp1252"
BY_VALUE = "utf-8 or cp1252"
"""In place of an encoding: the file is opened as UTF-8, and `decode_value` finishes the job."""
MULTI_BYTE = ("gb18030", "big5", "big5-hkscs", "shift_jis", "euc-jp", "euc-kr")
BLOCK = 1 << 16
BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose mark it starts with
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (codecs.BOM_UTF8, "utf-8-sig"),
)
UNDECODED = re.compile("[\ud800-\udfff]")
BETWEEN_WORDS = re.compile(rb"[\0-/]+")  # bytes that no code page uses within a character
# What other code pages look like when they are read as Windows-1252: whole words of accented
# letters (Cyrillic, Greek, East Asian), or symbols in a word (Central European, DOS, Mac).
IMPLAUSIBLE = re.compile(
    "[À-ÿ]{4,}|[a-z][ŠŽŸ„‚†‡ˆ‰‹›ƒ”³¹¿¾¥£][a-z]|[\udc80-\udcff]|[‚ƒ][^ -~\\s][‚ƒ]"
)
# In Windows-1252, an ß before a quotation mark or a dash is valid UTF-8 for a letter of N'Ko.
VALID_BY_CHANCE = re.compile("(?<=[a-zA-Z\udc80-\udcff])[\u07c0-\u07ff]")

codecs.register_error("fedtrain.mark", lambda error: ("\ud800", error.end))  # type: ignore[attr-defined]


def open_text(path: Path, encoding: str, *, private: bool) -> TextIO:
    """Open a file with any line ends; undecodable bytes become matches of `UNDECODED`.

    Without `private`, reading raises UnicodeError if UTF-16 or UTF-32 has lost a byte.
    """
    errors = "surrogateescape"
    if encoding.startswith(("utf-16", "utf-32")):
        errors = "fedtrain.mark" if private else "surrogatepass"
    return io.TextIOWrapper(open_bytes(path), "utf-8" if encoding == BY_VALUE else encoding, errors)


def choose_encoding(
    path: Path,
    location: Location,
    notes: list[str],
    *,
    private: bool,
    stated: str | None = None,
    only_warns: bool = False,
) -> str:
    """Return the codec for `open_text`, and add to `notes` what the log should say about it.

    A byte order mark comes first, then the `stated` encoding, then the one that is detected.

    Raises:
        DataError: The file is not text, or it would be garbled. With `only_warns`, the latter is
            only a warning.
    """
    if marked := _read_mark(path, location):
        return marked
    if stated:
        encoding, problem = _check_stated(path, normalize_encoding(stated))
    else:
        likely = guess_encoding(path)
        encoding = _detect_encoding(path, location, likely, private=private)
        problem = describe_foreign(likely) if likely and "utf-16" not in encoding else None
    if problem and not only_warns:
        raise unreadable_error(location, problem)
    if problem:
        notes.insert(
            0, remedies.warn(remedies.name_encoding(), f"{location} is misread, because {problem}")
        )
    elif encoding == WINDOWS and not stated:
        notes.append(f"{location} is not Unicode, and is read as Windows-1252")
    return encoding


def describe_foreign(likely: str | None) -> str:
    """Say that a file needs the setting, with its `likely` value if that is known."""
    cause = f"probably {likely}" if likely else "neither Unicode nor Windows-1252"
    remedy = remedies.set_encoding(likely, mentions_sites=True)
    return f"the encoding is {cause}; {remedy}, or save the file as UTF-8"


def guess_encoding(path: Path) -> str | None:
    """Name the likely encoding of a text file that is neither Unicode nor Windows-1252.

    Returns a key of `CODE_PAGES`, which suits `recipe.data.encoding`, or None if none fits. The
    result depends on the records, so with a privacy budget it is only for their owner.
    """
    words = _sample_words(path)
    characters = NOT_ASCII.findall(b" ".join(words).decode(errors="surrogateescape"))
    # UTF-8 with a few damaged records has far fewer invalid bytes than any code page.
    if len(UNDECODED.findall("".join(characters))) * 3 <= len(characters):
        return None
    return name_code_page(words)


@functools.lru_cache(maxsize=64)
def recognize_encoding(path: Path) -> str | None:
    """`guess_encoding` for a file of any format, which its owner has given to a command."""
    return guess_encoding(path) if get_format(path).is_text else None


def describe_recognized(path: Path, encoding: str) -> str:
    return f"{path.name} looks like {encoding}. If it is not, set --encoding."


def _sample_words(path: Path) -> set[bytes]:
    """The first different words with bytes outside ASCII, or none after a byte order mark."""
    words, size = set[bytes](), 0
    with open_bytes(path) as file:
        if file.peek(4).startswith(tuple(mark for mark, _ in BYTE_ORDER_MARKS)):
            return words
        while size < 4 * BLOCK and (block := file.read(BLOCK) + file.readline(BLOCK)):
            if not block.isascii():
                found = [word for word in BETWEEN_WORDS.split(block) if not word.isascii()]
                words.update(found)
                size += sum(map(len, found))
    return words


def _check_stated(path: Path, name: str) -> tuple[str, str | None]:
    """The codec of an encoding, and why it is wrong if the file is UTF-8."""
    codec = TEXT_ENCODINGS[name]
    if name.startswith("utf"):
        return codec, None
    text = b" ".join(_sample_words(path)).decode(errors="replace")
    # Of Chinese characters, one in seven is valid UTF-8 by chance.
    needed = 4 if name in MULTI_BYTE else 1
    if text.count("\ufffd") > len(text) // 1000 or len(set(NOT_ASCII.findall(text))) < needed:
        return codec, None
    remedy = f"{remedies.set_encoding('utf-8')}, or save the file with a byte order mark"
    return codec, f"the file is UTF-8, not {name}; {remedy}"


def _read_mark(path: Path, location: Location) -> str | None:
    """The encoding of the byte order mark, if there is one; raises if the file is not text."""
    with open_bytes(path) as file:
        start = file.read(8)
    if start.startswith((b"PK\x03\x04", b"PAR1\x15", b"\xd0\xcf\x11\xe0", b"\x1f\x8b", b"%PDF-")):
        raise unreadable_error(
            location, "the file is not text; give it the extension of its format"
        )
    return next((encoding for mark, encoding in BYTE_ORDER_MARKS if start.startswith(mark)), None)


def _detect_encoding(path: Path, location: Location, likely: str | None, *, private: bool) -> str:
    """Return UTF-16, UTF-8 or Windows-1252 for a file without a byte order mark.

    With `private`, only the file's first bytes count, and `BY_VALUE` stands for the last two.

    Raises:
        DataError: The encoding is none of these; the message names the `likely` one.
    """
    with open_bytes(path) as file:
        start = file.read(4 if private else 4096)
    even, odd = start[::2].count(0), start[1::2].count(0)
    if max(even, odd) > len(start) / 8:
        return "utf-16-le" if odd > even else "utf-16-be"
    if private:
        return BY_VALUE

    foreign, undecoded, _ = _count(path, "utf-8", UNDECODED)
    # Windows-1252 is hardly ever valid UTF-8 by chance, so a file with a fair share of valid
    # sequences is UTF-8 with some damaged records.
    if (foreign - undecoded) * 10 >= undecoded:
        return "utf-8"
    foreign, implausible, line = _count(path, WINDOWS, IMPLAUSIBLE)
    if implausible * 20 > foreign:
        raise unreadable_error(location.at(line), describe_foreign(likely))
    return WINDOWS


def _count(path: Path, encoding: str, pattern: re.Pattern[str]) -> tuple[int, int, int]:
    """Count the characters outside ASCII and the matches, and find the line of the first match."""
    foreign, matches, line = 0, 0, 1
    with open_text(path, encoding, private=False) as file:
        while block := file.read(BLOCK):
            first = None if block.isascii() else pattern.search(block)
            if not matches:
                line += block.count("\n", 0, first.start() if first else None)
            if not block.isascii():
                foreign += len(NOT_ASCII.findall(block))
                matches += sum(map(len, pattern.findall(block)))
    return foreign, matches, line


def decode_value(value: Any) -> Any:
    """Decode each text in a value as Windows-1252 if it is not UTF-8, judging by that text alone.

    A text that is neither keeps its matches of `UNDECODED`.
    """
    if isinstance(value, list):
        return [decode_value(item) for item in value]
    if isinstance(value, dict):
        return {key: decode_value(item) for key, item in value.items()}
    if not isinstance(value, str) or value.isascii():
        return value
    foreign = NOT_ASCII.findall(VALID_BY_CHANCE.sub("", value))
    if not all("\udc80" <= character <= "\udcff" for character in foreign):
        return value
    text = value.encode(errors="surrogateescape").decode(WINDOWS, "surrogateescape")
    implausible = sum(map(len, IMPLAUSIBLE.findall(text)))
    return value if implausible * 20 > len(foreign) else text


def read_line(file: TextIO, *, private: bool, limit: int = MAX_RECORD_CHARACTERS) -> str | None:
    """Return the next line, or None at the end of the file.

    Without `private`, a line that is too long fails the task, so its rest stays unread.
    """
    line = file.readline(-1 if private else limit + 8)
    # Files that were joined have a byte order mark in the middle, and DOS ends one with Ctrl-Z.
    return line.lstrip("\ufeff").rstrip("\x1a") if line else None
