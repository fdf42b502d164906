"""Lays out labeled rows, such that a coordinator's text can neither fake nor hide one.

That text is quoted unless it is a plain word, and it is wrapped here rather than by the terminal,
so it never reaches the column of the labels.
"""

import json
import re
import shutil
from collections.abc import Iterable, Iterator

Row = tuple[str, str]
"""A label and a text. Rows with an empty label continue the one above."""

_INDENT = 14
_MAX_WIDTH = 100
_MIN_WIDTH = 30
_PLAIN = re.compile(r"[A-Za-z0-9_@%+=:./*-]+")
_LATIN = " -~\u00c0-\u017f"
_CJK = (
    "\u3041-\u3096\u30a1-\u30fc\u4e00-\u9fff\uac00-\ud7a3"
    "\u3001\u3002\uff01\uff08\uff09\uff0c\uff1a\uff1b\uff1f"
)
"""Chinese, Japanese and Korean, with punctuation. None is blank or a quote, and each is two columns
wide. Other scripts stay escaped, because they may imitate Latin letters or reorder a line."""
_UNUSUAL = re.compile(f"[^{_LATIN}{_CJK}]")
_WIDE = re.compile(f"[{_CJK}]")
_WORD = re.compile(r'(?:"(?:\\.|[^"\\])*"|\S)+')


def quote(text: str) -> str:
    """A plain word as it is, and anything else as a JSON string. No two texts look the same."""
    return text if _PLAIN.fullmatch(text) else _escape(json.dumps(text, ensure_ascii=False))


def quote_all(texts: Iterable[str], separator: str = ", ") -> str:
    return separator.join(map(quote, texts))


def format_rows(rows: Iterable[Row]) -> list[str]:
    """The rows as printable lines that fit the terminal."""
    lines = []
    for label, text in rows:
        start = f"  {label}"
        if len(start) >= _INDENT:  # it would touch its text
            lines.append(start)
            start = ""
        for index, line in enumerate(_wrap(_escape(text), _find_width())):
            lines.append(("" if index else start).ljust(_INDENT) + line)
    return lines


def format_diff(diff: Iterable[str]) -> list[str]:
    """The lines of a unified diff below a row, with their spaces. Each part of a wrapped line
    repeats its sign, so that added code cannot pass for removed code."""
    width, lines = _find_width() - 5, []
    for line in diff:
        parts = _cut(_escape(line[1:]), width)
        marked = [*(f"{part}\\" for part in parts[:-1]), parts[-1]]
        lines += [f"{'':{_INDENT}}| {line[0]}{part}" for part in marked]
    return lines


def _find_width() -> int:
    columns = shutil.get_terminal_size((_MAX_WIDTH, 24)).columns
    return max(_MIN_WIDTH, min(_MAX_WIDTH, columns)) - _INDENT


def _escape(text: str) -> str:
    return _UNUSUAL.sub(lambda found: json.dumps(found[0])[1:-1].replace("\x7f", r"\u007f"), text)


def _measure(text: str) -> int:
    """The columns of an escaped text."""
    return len(text) + len(_WIDE.findall(text))


def _cut(text: str, width: int) -> list[str]:
    parts = [""]
    filled = 0
    for character in text:
        columns = _measure(character)
        if filled + columns > width:
            parts.append("")
            filled = 0
        parts[-1] += character
        filled += columns
    return parts


def _wrap(text: str, width: int) -> Iterator[str]:
    """Break a text between words, but not within quotes. A word that fits no line is cut, and its
    lines end in a backslash."""
    line = ""
    for word in _WORD.findall(text):
        if line and _measure(f"{line} {word}") <= width:
            line += f" {word}"
            continue
        if line:
            yield line
        line = word
        if _measure(word) > width:
            *parts, line = _cut(word, width - 1)
            yield from (f"{part}\\" for part in parts)
    yield line
