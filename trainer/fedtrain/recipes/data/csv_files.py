"""Reads CSV and TSV files, whose separator is the one with which the header can be found."""

import csv
import io
import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO

from fedtrain.recipes.data import tables
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.decoding import BLOCK, open_text, read_line
from fedtrain.recipes.data.record_types import (
    MAX_RECORD_CHARACTERS,
    DamagedRecord,
    Location,
    Record,
    too_large_error,
)

# The first, ASCII's unit separator, wins for a table of one column, whose commas are then text.
SEPARATORS = "\x1f,;\t|"
STRAY_QUOTE = 'a quoted cell does not end at a separator; close it, and write a quote in it as ""'


def find_dialect(
    path: Path, encoding: str, columns: Columns, *, private: bool
) -> tuple[str, tables.Header] | None:
    """Return the separator and the header, or None if no row at the top names the columns."""
    with open_text(path, encoding, private=private) as file:
        start = file.read(BLOCK)
    found = []
    for separator in SEPARATORS:
        reader = csv.reader(io.StringIO(start), delimiter=separator, skipinitialspace=True)
        rows = ((reader.line_num, cells) for cells in reader if any(cells))
        top = itertools.islice(rows, tables.MAX_TITLE_ROWS)
        if header := tables.find_header(top, columns, private=private):
            found.append((separator, header))

    def rank(dialect: tuple[str, tables.Header]) -> tuple[int, int]:
        line, names = dialect[1]
        named = columns.count_required(names)
        return (line, -named) if private else (-named, line)

    return min(found, key=rank, default=None)


def read_csv(
    path: Path, encoding: str, columns: Columns, location: Location, *, private: bool
) -> Iterator[Record]:
    dialect = find_dialect(path, encoding, columns, private=private)
    if dialect is None:
        raise columns.missing_error(location.at(1))
    separator, (end, names) = dialect
    with open_text(path, encoding, private=private) as file:
        *_, last = (file.readline() for _ in range(end))
        spaced = f"{separator} " in last
        if spaced:  # The reader has dropped these spaces, by which `read_rows` knows padding.
            names = [f" {name}" for name in names]
        rows = _Rows(file, (end, names), separator, spaced=spaced, private=private).read()
        yield from tables.read_rows(
            rows, (end, names), columns, location, delimited=True, private=private
        )


class _Rows:
    """The rows of a file whose header has been read."""

    def __init__(
        self, file: TextIO, header: tables.Header, separator: str, *, spaced: bool, private: bool
    ) -> None:
        self._file, self._separator, self._spaced, self._private = file, separator, spaced, private
        self._line, self._width = header[0], tables.measure_width(header[1])
        self._size = 0
        self._second_line: int | None = None  # where it starts in the file, if the row has one

    def read(self) -> Iterator[tables.Row]:
        """Yield each row with the number of the line on which it starts."""
        csv.field_size_limit(2**31 - 1)  # `_size` is the limit
        while (line := read_line(self._file, private=self._private)) is not None:
            number = self._line = self._line + 1
            cells = self._parse(line)
            # A file either quotes its cells or doesn't, so with a line break in quotes, a row of
            # the wrong width has run from one stray quote to another.
            is_broken = cells is None or not tables.has_width(cells, self._width)
            if self._private and is_broken and self._second_line is not None:
                self._file.seek(self._second_line)  # the other lines are other people's rows
                self._line = number
                yield number, DamagedRecord(STRAY_QUOTE)
            elif self._size > MAX_RECORD_CHARACTERS + 1:
                yield number, too_large_error("split it, or close its quotes")
            else:
                yield number, DamagedRecord(STRAY_QUOTE) if cells is None else cells

    def _parse(self, line: str) -> list[str] | None:
        """Return the cells of the row that starts with `line`, or None if it has a stray quote."""
        self._size, self._second_line = len(line), None
        lines = itertools.chain([line], self._read_further_lines())
        reader = csv.reader(
            lines, delimiter=self._separator, skipinitialspace=self._spaced, strict=True
        )
        try:
            return next(reader)
        except (csv.Error, MemoryError):
            return None

    def _read_further_lines(self) -> Iterator[str]:
        """Yield the lines that the parser asks for, because it is inside quotes."""
        self._second_line = self._file.tell()
        while (line := read_line(self._file, private=self._private)) is not None:
            self._line += 1
            self._size += len(line)
            # Of a row that is too large, only the end is of interest.
            if self._size <= MAX_RECORD_CHARACTERS + 1 or '"' in line:
                yield line
