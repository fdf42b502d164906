"""Writes elements, values and tables as HTML, escaping every string that is not `Raw`."""

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from html import escape
from typing import Any


@dataclass(frozen=True, slots=True)
class Exact:
    """A number that the page shows with four significant digits, and exactly in a tooltip."""

    value: float | None


@dataclass(frozen=True, slots=True)
class Code:
    """A digest or path, which the page may shorten but still copies in full."""

    text: str


class Raw(str):
    """HTML that `fedoperator.report` has made itself, so `cell` does not escape it.

    Adding to it or formatting it gives a plain string, which is escaped again. Use `join` instead.
    """

    __slots__ = ()


Cell = str | int | float | Exact | Code | Raw | None
_VOID_ELEMENTS = frozenset({"br", "input"})


def element(tag: str, /, *children: Cell, **attributes: str | float | bool | None) -> Raw:
    """An element with escaped children and attributes.

    `class_` becomes `class` and `aria_label` becomes `aria-label`. An attribute that is None or
    False is left out.
    """
    given = "".join(
        f' {name.rstrip("_").replace("_", "-")}="{"" if value is True else escape(str(value))}"'
        for name, value in attributes.items()
        if value is not None and value is not False
    )
    if tag in _VOID_ELEMENTS:
        return Raw(f"<{tag}{given}>")
    return Raw(f"<{tag}{given}>{join(children)}</{tag}>")


def join(parts: Iterable[Cell], separator: str = "") -> Raw:
    """The parts one after the other, without those that are None or empty."""
    return Raw(escape(separator).join(filter(None, map(cell, parts))))


def table(
    key: str, caption: str, headers: Sequence[str], rows: Iterable[Sequence[Cell]], notes: str = ""
) -> Raw:
    """An HTML table. A column whose head ends in # holds numbers. notes: a text below the table."""
    numeric = [head.endswith("#") for head in headers]
    head = "".join(
        f'<th scope="col"{_align_class(right)}>{escape(text.removesuffix("#"))}</th>'
        for text, right in zip(headers, numeric, strict=True)
    )
    body = "".join(f"<tr>{_cells(row, numeric)}</tr>\n" for row in rows)
    return Raw(
        f'<div class="scroll" tabindex="0" role="region" aria-label="{escape(caption)}">'
        f'<table id="{escape(key)}"><caption>{escape(caption)}</caption>'
        f"<thead><tr>{head}</tr></thead>\n<tbody>{body}</tbody></table></div>{note(notes)}"
    )


def drop_empty_columns(
    headers: Sequence[str], rows: Sequence[Sequence[Cell]], empty: str = ""
) -> tuple[list[str], list[list[Cell]]]:
    """The headers and rows without the columns in which every cell shows as `empty`."""
    kept = [n for n in range(len(headers)) if any(cell(row[n]) != empty for row in rows)]
    return [headers[n] for n in kept], [[row[n] for n in kept] for row in rows]


def collapsible(summary: Cell, *inside: Cell, key: str | None = None, is_open: bool = False) -> Raw:
    """A fold. The live page remembers whether it is open by its `key`, or else by its summary."""
    return element("details", element("summary", summary), *inside, id=key, open=is_open)


def note(text: str) -> Raw:
    return element("p", text, class_="note") if text else Raw()


def cell(value: Cell) -> str:
    """A value as HTML, for a table cell or any other element."""
    if value is None:
        return ""
    if isinstance(value, Raw):
        return value
    if isinstance(value, Code):
        return f"<code>{escape(value.text)}</code>"
    if isinstance(value, Exact):
        if value.value is None:
            return ""
        exact = repr(value.value)
        return f'<data value="{exact}" title="{exact}">{format_number(value.value)}</data>'
    return escape(str(value))


def format_number(value: float) -> str:
    """A number with four significant digits: `0.9333`, `12.35`, `1.2e-05`, `12345`."""
    if value != 0 and not 1e-4 <= abs(value) < 1e6:
        return f"{value:.3g}"
    return f"{value:.0f}" if abs(value) >= 1000 else f"{value:.4g}"


def embed_json(key: str, document: Any) -> Raw:
    """A script element with JSON, escaped so that no text in the JSON can end the element."""
    text = json.dumps(document, ensure_ascii=True, allow_nan=False, separators=(",", ":"))
    for character in "<>&":
        text = text.replace(character, f"\\u{ord(character):04x}")
    return Raw(f'<script type="application/json" id="{escape(key)}">{text}</script>')


def _cells(row: Sequence[Cell], numeric: Sequence[bool]) -> str:
    first, *others = (
        f"{_align_class(right)}>{cell(value)}" for value, right in zip(row, numeric, strict=True)
    )
    return f'<th scope="row"{first}</th>' + "".join(f"<td{other}</td>" for other in others)


def _align_class(right: bool) -> str:
    return ' class="number"' if right else ""
