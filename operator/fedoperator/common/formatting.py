"""Aligns a table as plain text."""

from collections.abc import Sequence


def align_columns(headers: Sequence[str], cells: Sequence[Sequence[str]]) -> list[str]:
    """A table with left-aligned columns and two spaces between them, like the tables of kubectl."""
    upper = [head.upper() for head in headers]
    widths = [max(len(row[i]) for row in (upper, *cells)) for i in range(len(headers))]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in (upper, *cells)
    ]
