"""Formats tables, sizes, durations and counts as plain text."""

from collections.abc import Sequence


def align_columns(headers: Sequence[str], cells: Sequence[Sequence[str]]) -> list[str]:
    """A table with left-aligned columns and two spaces between them, like the tables of kubectl."""
    upper = [head.upper() for head in headers]
    widths = [max(len(row[i]) for row in (upper, *cells)) for i in range(len(headers))]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in (upper, *cells)
    ]


def format_duration(seconds: float) -> str:
    """A duration like `4.2 s`, `3 min 12 s` or `2 h 5 min`, without line breaks before units."""
    if seconds < 59.95:
        return f"{seconds:.1f}\N{NO-BREAK SPACE}s"
    minutes, rest = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    days, left = divmod(hours, 24)
    parts = [(days, "d"), (left, "h")] if hours >= 48 else [(hours, "h"), (minutes, "min")]
    parts = parts if hours else [(minutes, "min"), (rest, "s")]
    return " ".join(f"{count}\N{NO-BREAK SPACE}{unit}" for count, unit in parts)


def format_bytes(count: int) -> str:
    """A number of bytes with four significant digits: `13.3 KiB`."""
    value = float(count)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if value < 1024:
            return f"{value:.4g} {unit}"
        value /= 1024
    return f"{value:.4g} TiB"


def pluralize(count: int, noun: str) -> str:
    """A count with its noun: `1 round`, `3 rounds`."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
