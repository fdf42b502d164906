"""Reads CSV and TSV files, whose separator is the one with which the header can be found."""

import csv
import io
import itertools
from collections.abc import Iterable, Iterator
from pathlib import Path

from fedtrain.recipes.data import tables
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.decoding import BLOCK, open_text, read_lines
from fedtrain.recipes.data.record_types import (
    MAX_RECORD_CHARACTERS,
    Location,
    Record,
    too_large_error,
    unreadable_error,
)

# The first, ASCII's unit separator, wins for a table of one column, whose commas are then text.
SEPARATORS = "\x1f,;\t|"


def find_dialect(path: Path, encoding: str, columns: Columns) -> tuple[str, tables.Row] | None:
    """Return the separator and the header, or None if no row at the top names the columns."""
    with open_text(path, encoding) as file:
        start = file.read(BLOCK)
    found = []
    for separator in SEPARATORS:
        reader = csv.reader(io.StringIO(start), delimiter=separator, skipinitialspace=True)
        rows = ((reader.line_num, cells) for cells in reader if any(cells))
        if header := tables.find_header(itertools.islice(rows, tables.MAX_TITLE_ROWS), columns):
            found.append((separator, header))
    return min(found, key=lambda f: (-tables.count_named(f[1][1], columns), f[1][0]), default=None)


def read_csv(path: Path, encoding: str, columns: Columns, location: Location) -> Iterator[Record]:
    dialect = find_dialect(path, encoding, columns)
    if dialect is None:
        raise columns.missing_error(location.at(1))
    separator, (end, names) = dialect
    with open_text(path, encoding) as file:
        lines = read_lines(file, location)
        *_, last = itertools.islice(lines, end)
        spaced = f"{separator} " in last
        if spaced:  # The reader has dropped these spaces, by which `read_rows` knows padding.
            names = [f" {name}" for name in names]
        rows = _parse(lines, separator, location.at(end + 1), spaced=spaced)
        yield from tables.read_rows(rows, (end, names), columns, location, delimited=True)


def _parse(
    lines: Iterable[str], separator: str, first: Location, *, spaced: bool
) -> Iterator[tables.Row]:
    """Yield each row with the number of the line on which it starts."""
    offset = number = first.number or 1
    size = 0

    def limit_size() -> Iterator[str]:
        nonlocal size
        for line in lines:
            size += len(line)
            if size > MAX_RECORD_CHARACTERS + 1:
                raise too_large_error(first.at(number), "split it, or close its quotes")
            yield line

    csv.field_size_limit(max(csv.field_size_limit(), 2 * MAX_RECORD_CHARACTERS))
    reader = csv.reader(limit_size(), delimiter=separator, skipinitialspace=spaced, strict=True)
    try:
        for cells in reader:
            yield number, cells
            number, size = offset + reader.line_num, 0
    except csv.Error:
        # After a stray quote nobody knows where the next record starts, so the file is refused.
        raise unreadable_error(
            first.at(number),
            'a quoted cell does not end at a separator; close it, and write a quote in it as ""',
        ) from None
