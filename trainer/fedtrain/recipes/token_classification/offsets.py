"""Finds out how a record's offsets count characters, and converts them.

Python counts code points, and so does Label Studio today. Its older versions and other tools that
run in a browser count an emoji as two UTF-16 units, and may count CRLF as one character. A file
can also have been given other line ends or another Unicode form after it was annotated. Each record
is judged on its own, by the texts that its spans quote or else by the boundaries of its words.
"""

import itertools
import re
import unicodedata
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from fedtrain.recipes.data.record_types import UnusableRecord

Range = tuple[int, int]

UNITS = ("code points", "utf-16", "code points lf", "utf-16 lf")
"""The ways of counting that a record can state; with `lf`, CRLF is one character."""

ASTRAL = re.compile("[\U00010000-\U0010ffff]")
# Thai, Lao, Tibetan, Burmese, Khmer, Chinese and Japanese have no spaces between words, and Korean
# has none before a particle.
UNSPACED = re.compile(
    "[\u0e00-\u109f\u1780-\u17ff\u2e80-\u9fff\uac00-\ud7af\uf900-\ufaff\uff66-\uff9f"
    "\U00020000-\U0003ffff]"
)


class Span(NamedTuple):
    """Offsets as a file has them, and the text that it says is between them."""

    start: int
    end: int
    quote: str | None


def normalize_text(text: str) -> str:
    return unicodedata.normalize("NFC", text.replace("\r\n", "\n").replace("\r", "\n"))


def locate_spans(raw: str, spans: Sequence[Span], *, is_cell: bool, unit: str = "") -> list[Range]:
    """Return where each span is in `normalize_text(raw)`, without space at its ends.

    Args:
        is_cell: Whether the text comes from a table, whose line ends may have been changed.
        unit: One of `UNITS`, if the record states how its offsets count.

    Raises:
        UnusableRecord: No way of counting fits all spans, or two that disagree do.
    """
    if not spans:
        return []
    text, fitting, problems = normalize_text(raw), list[list[Range]](), list[str]()
    if unit:
        countings = list(_list_countings(raw.replace("\r\n", "\n") if "lf" in unit else raw))
        found = _apply(text, countings[-1 if "utf" in unit else 0], spans)
        if isinstance(found, str):
            raise UnusableRecord(found)
        return found
    is_quoted = all(span.quote is not None for span in spans)

    def attempt(counted: str) -> None:
        for positions in _list_countings(counted):
            found = _apply(text, positions, spans)
            if isinstance(found, str):
                problems.append(found)
            elif found not in fitting:
                fitting.append(found)

    for counted in dict.fromkeys([raw, raw.replace("\r\n", "\n"), text]):
        attempt(counted)
    if not fitting and (is_cell or is_quoted) and "\n" in text:
        attempt(text.replace("\n", "\r\n"))
    if not fitting:
        raise UnusableRecord(problems[0])
    if len(fitting) > 1 and not is_quoted:
        raise UnusableRecord(
            "the spans depend on whether an emoji, an accent or a line end counts as one "
            "character or two; give each span its text, or add a column offset_unit with one of "
            + ", ".join(UNITS)
        )
    return fitting[0]


def _list_countings(counted: str) -> Iterator[Sequence[int | None]]:
    """Yield for each offset into `counted` its position in the normalized text, if it has one.

    The first list is for code points, and a second, if it differs, for UTF-16 units.
    """
    positions = _map_positions(counted)
    yield positions
    if ASTRAL.search(counted):
        units: list[int | None] = []
        for character, position in zip(counted, positions, strict=False):
            units += [position, None] if character > "\uffff" else [position]
        yield [*units, positions[-1]]


def _map_positions(raw: str) -> Sequence[int | None]:
    if normalize_text(raw) == raw:
        return range(len(raw) + 1)
    # A cluster is a run of characters that normalization treats as one.
    positions: list[int | None] = []
    start = length = 0
    for end in range(1, len(raw) + 1):
        if end < len(raw) and (
            unicodedata.combining(raw[end]) or _are_merged(raw[start:end], raw[end])
        ):
            continue
        cluster = raw[start:end]
        positions += [
            length,
            *itertools.repeat(length if cluster == "\r\n" else None, end - start - 1),
        ]
        start, length = end, length + len(normalize_text(cluster))
    return [*positions, length]


def _are_merged(cluster: str, following: str) -> bool:
    if following.isascii():
        return cluster + following == "\r\n"
    return normalize_text(cluster + following) != normalize_text(cluster) + normalize_text(
        following
    )


def _apply(text: str, positions: Sequence[int | None], spans: Sequence[Span]) -> list[Range] | str:
    """Return the spans' ranges in `text`, or why this way of counting does not fit."""
    ranges = []
    for span in spans:
        if not 0 <= span.start < span.end < len(positions):
            return "a span is empty or outside the text; offsets start at 0 and exclude the end"
        start, end = positions[span.start], positions[span.end]
        if start is None or end is None:
            return "a span begins or ends inside a character; check its offsets"
        part = text[start:end]
        if not part.strip():
            return "a span has only white space; check its offsets"
        start, end = end - len(part.lstrip()), start + len(part.rstrip())
        if span.quote is not None:
            if not _is_same(span.quote, part):
                return "a span's own text is not what its offsets select; was the text edited?"
        elif _is_inside_word(text, start) or _is_inside_word(text, end):
            return (
                "a span begins or ends inside a word; correct its offsets, or confirm them by "
                "giving the span its text"
            )
        ranges.append((start, end))
    return ranges


def _is_same(quote: str, part: str) -> bool:
    """Compare without white space, which Label Studio may quote with a backslash."""
    quotes = (quote, quote.replace("\\r", "").replace("\\n", ""))
    return any("".join(normalize_text(one).split()) == "".join(part.split()) for one in quotes)


def _is_inside_word(text: str, position: int) -> bool:
    """Whether there are letters on both sides, or digits; `10|mg` is a boundary."""
    pair = text[position - 1 : position + 1] if position else ""
    if len(pair) < 2 or UNSPACED.search(pair):
        return False
    return pair.isdigit() or all(unicodedata.category(one)[0] in "LM" for one in pair)
