"""Reads CSV and TSV files, whose separator is the one with which the header can be found.

Spreadsheets and pandas quote the cells of a TSV file as in CSV, whereas databases and many public
data sets quote nothing. Without a budget, the whole file tells which it is, and with one, each row.
"""

import csv
import io
import itertools
import re
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO, cast

from fedtrain.recipes.data import tables
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.decoding import BLOCK, open_text, read_line
from fedtrain.recipes.data.formats import get_format
from fedtrain.recipes.data.record_types import (
    MAX_RECORD_CHARACTERS,
    DamagedRecord,
    Location,
    MultilineCell,
    Record,
    too_large_error,
    unreadable_error,
)

# The first, ASCII's unit separator, wins for a table of one column, whose commas are then text.
SEPARATORS = "\x1f,;\t|"
STRAY_QUOTE = 'a quoted cell does not end at a separator; close it, and write a quote in it as ""'
MAY_JOIN_ROWS = "a quotation runs over lines that may be one record or several; use CSV or JSON"


def read_start(path: Path, encoding: str) -> str:
    with open_text(path, encoding) as file:
        # The header may be wider than a block.
        return file.read(BLOCK) + file.readline(MAX_RECORD_CHARACTERS)


def find_dialect(
    path: Path, encoding: str, columns: Columns, *, private: bool
) -> tuple[str, tables.Header] | None:
    """Return the separator and the header, or None if no row at the top names the columns."""
    start = read_start(path, encoding)
    csv.field_size_limit(2**31 - 1)  # `Rows` and the lines above have limits of their own
    found = []
    for separator in SEPARATORS:
        reader = csv.reader(io.StringIO(start), delimiter=separator, skipinitialspace=True)
        rows = ((reader.line_num, cells) for cells in reader if any(cells))
        top = itertools.islice(rows, tables.MAX_TITLE_ROWS)
        if header := tables.find_header(top, columns, private=private):
            found.append((separator, header))

    def count_named(dialect: tuple[str, tables.Header]) -> int:
        return columns.count_required(dialect[1][1])

    found.sort(key=lambda dialect: (dialect[1][0], -count_named(dialect)))
    if found and tables.is_final(found[0][1], columns, private=private):
        return found[0]
    return max(found, key=count_named, default=None)


def read_csv(
    path: Path,
    encoding: str,
    columns: Columns,
    location: Location,
    notes: list[str],
    *,
    private: bool,
) -> Iterator[Record]:
    dialect = find_dialect(path, encoding, columns, private=private)
    if dialect is None:
        raise columns.missing_error(location.at(1))
    separator, (end, names) = dialect
    with open_text(path, encoding) as file:
        cast("io.TextIOWrapper", file).reconfigure(newline="")  # `Rows` notes the line ends
        *_, last = (file.readline() for _ in range(end))
        if len(last) > MAX_RECORD_CHARACTERS:
            cause = f"the header has more than {MAX_RECORD_CHARACTERS:,} characters"
            raise unreadable_error(location.at(end), f"{cause}; remove the unused columns")
        spaced = f"{separator} " in last
        if spaced:  # The reader has dropped these spaces, by which `read_rows` knows padding.
            names = [f" {name}" for name in names]
        # Text is full of commas and semicolons, so a file that they separate needs its quoting.
        is_tsv = separator in "\t|" or (len(names) == 1 and get_format(path).has_tabs)
        may_lack_quoting = is_tsv and not last.startswith('"')
        reader = Rows(file, (end, names), separator, spaced=spaced, private=private)
        if may_lack_quoting and not private and reader.lacks_quoting():
            notes.append(f"{location} has no CSV quoting, so its quotation marks are read as text")
            rows = reader.read_unquoted()
        else:
            rows = reader.read(tries_unquoted=may_lack_quoting and private)
        yield from tables.read_rows(
            rows, (end, names), columns, location, notes, delimited=True, private=private
        )


class Rows:
    """The rows of a file whose header has been read, each with the number of its first line."""

    def __init__(
        self, file: TextIO, header: tables.Header, separator: str, *, spaced: bool, private: bool
    ) -> None:
        self._file, self._separator, self._spaced, self._private = file, separator, spaced, private
        self._line, self._width = header[0], tables.measure_width(header[1])
        self._size = 0
        self._second_line: int | None = None  # where it starts in the file, if the row has one
        self._last_line = ""  # of a row that has several
        self._ends: list[str] = []  # of the row's lines, as the file has them

    def read(self, *, tries_unquoted: bool) -> Iterator[tables.Row]:
        """Read CSV; with `tries_unquoted`, a line that is a row only without quoting is one."""
        for number, line in self._read_first_lines():
            cells = self._parse(line)
            is_broken = not self._is_row(cells)
            # A file either quotes its cells or doesn't, so with a line break in quotes, a row of
            # the wrong width has run from one stray quote to another.
            if self._private and is_broken and self._second_line is not None:
                self._return_to_second_line(number, line)  # the others are other people's rows
                cells = None
            if self._size > MAX_RECORD_CHARACTERS + 1:
                yield number, too_large_error("split it, or close its quotes")
            elif tries_unquoted and is_broken and self._is_row(self._split(line)):
                yield number, self._split(line)
            elif tries_unquoted and self._may_join_rows(line):
                yield number, DamagedRecord(MAY_JOIN_ROWS)
            else:
                yield (
                    number,
                    DamagedRecord(STRAY_QUOTE) if cells is None else self._note_ends(cells),
                )

    def read_unquoted(self) -> Iterator[tables.Row]:
        for number, line in self._read_first_lines():
            is_large = len(line) > MAX_RECORD_CHARACTERS + 1
            yield number, too_large_error() if is_large else self._split(line)

    def lacks_quoting(self) -> bool:
        """Look ahead for whether some rows make sense only without quoting, and none needs it."""
        start, header, found = self._file.tell(), self._line, False
        for number, line in self._read_first_lines():
            if '"' not in line:
                continue
            cells, plain = self._parse(line), self._split(line)
            if not self._is_row(cells) or self._may_join_rows(line):
                found = found or self._is_row(plain)
                self._return_to_second_line(number, line)
            elif cells != plain and ('""' in line or self._second_line or not self._is_row(plain)):
                found = False
                break
        self._file.seek(start)
        self._line = header
        return found

    def _note_ends(self, cells: list[str]) -> list[str]:
        """Give the cells of the row that was parsed last their own line ends as well."""
        if self._second_line is None:
            return cells
        ends = iter(self._ends)

        def note(cell: str) -> str:
            noted = MultilineCell(cell)
            noted.written = re.sub("\n", lambda _: next(ends, "\n"), cell)
            return noted

        return [note(cell) if "\n" in cell else cell for cell in cells]

    def _read_line(self) -> str | None:
        line = read_line(self._file, private=self._private)
        if line is None or not line.endswith(("\r", "\n")):
            return line
        content = line.rstrip("\r\n")
        if self._size <= MAX_RECORD_CHARACTERS:
            self._ends.append(line[len(content) :])
        return f"{content}\n"

    def _is_row(self, cells: list[str] | None) -> bool:
        return cells is not None and tables.has_width(cells, self._width)

    def _may_join_rows(self, line: str) -> bool:
        """Whether the row that was parsed last begins and ends with lines that are rows too."""
        if self._second_line is None or self._width == 1:
            return False
        return self._is_row(self._split(line)) and self._is_row(self._split(self._last_line))

    def _split(self, line: str) -> list[str]:
        return line.removesuffix("\n").split(self._separator)

    def _parse(self, line: str) -> list[str] | None:
        """Return the cells of the row that starts with `line`, or None if it has a stray quote."""
        self._size, self._second_line, self._last_line = len(line), None, ""
        lines = itertools.chain([line], self._read_further_lines())
        reader = csv.reader(
            lines, delimiter=self._separator, skipinitialspace=self._spaced, strict=True
        )
        try:
            return next(reader)
        except csv.Error, MemoryError:
            return None

    def _read_first_lines(self) -> Iterator[tuple[int, str]]:
        while True:
            self._size, self._ends = 0, []
            if (line := self._read_line()) is None:
                return
            self._line += 1
            yield self._line, line

    def _read_further_lines(self) -> Iterator[str]:
        """Yield the lines that the parser asks for, because it is inside quotes."""
        self._second_line = self._file.tell()
        while (line := self._read_line()) is not None:
            self._line += 1
            self._size += len(line)
            self._last_line = line
            # Of a row that is too large, only the end is of interest.
            if self._size <= MAX_RECORD_CHARACTERS + 1 or '"' in line:
                yield line

    def _return_to_second_line(self, number: int, line: str) -> None:
        """Make `line`, which has that number, the only one of the row that was parsed last."""
        if self._second_line is not None:
            self._file.seek(self._second_line)
        self._line, self._size, self._second_line = number, len(line), None
