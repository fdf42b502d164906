"""Prints a table, which looks the same on a terminal and in a pipe."""

from collections.abc import Sequence

from fedoperator.common.formatting import align_columns


def print_table(headers: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    print("\n".join(align_columns(headers, rows)))
