"""Prints tables: with the package rich on a terminal, otherwise as plain text."""

import sys
from collections.abc import Sequence

from fedoperator.common import escape, formatting


def print_table(heads: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    heads = [escape.line(head) for head in heads]
    cells = [["" if cell is None else escape.line(str(cell)) for cell in row] for row in rows]
    if sys.stdout.isatty():
        try:
            return _rich(heads, cells)
        except ImportError:
            pass
    for line in formatting.align_columns(heads, cells):
        print(line)
    return None


def _rich(heads: Sequence[str], cells: Sequence[Sequence[str]]) -> None:
    import rich.box
    import rich.console
    import rich.table
    import rich.text

    table = rich.table.Table(box=rich.box.SIMPLE_HEAD, pad_edge=False)
    for head in heads:
        table.add_column(rich.text.Text(head))
    for row in cells:
        table.add_row(*(rich.text.Text(cell) for cell in row))
    rich.console.Console().print(table)
