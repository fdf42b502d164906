"""Prints a table, which looks the same on a terminal and in a pipe."""

import itertools
import textwrap
from collections.abc import Sequence

from fedoperator.common import escape
from fedoperator.common.formatting import align_columns

WIDTH = 120
"""The number of characters to which a table is fitted, unless the user asks for everything."""
_GAP = 2


def print_table(
    headers: Sequence[str], rows: Sequence[Sequence[object]], *, fit: bool = False
) -> None:
    """With `fit`, the longest cells continue on further lines, so that the table fits `WIDTH`."""
    if fit:
        headers, *rows = _wrap([[header.upper() for header in headers], *rows])
    print("\n".join(align_columns(headers, rows)))


def _wrap(rows: Sequence[Sequence[object]]) -> list[Sequence[str]]:
    cells = [["" if cell is None else escape.line(str(cell)) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    room = WIDTH - _GAP * (len(widths) - 1)
    limit = WIDTH
    while limit > 1 and sum(min(width, limit) for width in widths) > room:
        limit -= 1
    lines: list[Sequence[str]] = []
    for row in cells:
        parts = [textwrap.wrap(cell, limit, break_on_hyphens=False) for cell in row]
        lines += itertools.zip_longest(*parts, fillvalue="")
    return lines
