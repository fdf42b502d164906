"""Reads a table that has no header, or an unusual separator."""

import csv
import io
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import cast

from fedtrain.recipes.data import csv_files, tables
from fedtrain.recipes.data.column_report import WELL_KNOWN_NAMES
from fedtrain.recipes.data.columns import Columns, normalize_name
from fedtrain.recipes.data.decoding import open_text, read_line
from fedtrain.recipes.data.record_types import Location, Record, UnusableRecord, unreadable_error

USUAL_SEPARATORS = ("\t", "|", ";", ",")
"""Those that are rarer in text come first."""


def sample_rows(path: Path, codec: str, separator: str) -> list[list[str]]:
    """The first rows that have the usual width, or none unless nearly all have it."""
    start = csv_files.read_start(path, codec)
    for has_quoting in (True, False):
        rows = _split_rows(start, separator, has_quoting=has_quoting)
        for width, count in Counter(map(len, rows)).most_common(1):
            if count >= 0.9 * len(rows) and width > 1:
                return [row for row in rows if len(row) == width]
    return []


def has_known_name(rows: Sequence[Sequence[str]], names: Iterable[str]) -> bool:
    """Whether the first row has a usual name of a column, or one of `names`, that never recurs."""
    known = {*WELL_KNOWN_NAMES, *map(normalize_name, names)}
    columns = zip(*rows, strict=True)
    return any(normalize_name(first) in known and first not in rest for first, *rest in columns)


def _split_rows(text: str, separator: str, *, has_quoting: bool) -> list[list[str]]:
    if not has_quoting or len(separator) > 1:
        return [line.split(separator) for line in text.split("\n") if line]
    csv.field_size_limit(2**31 - 1)  # The callers limit the text.
    return [row for row in csv.reader(io.StringIO(text), delimiter=separator) if row]


def read_table(
    path: Path,
    codec: str,
    columns: Columns,
    notes: list[str],
    *,
    names: Sequence[str],
    separator: str | None,
) -> Iterator[Record]:
    """Without `names`, the first line has them. Raises DataError."""
    location = Location(path.name)
    separator = separator or _find_separator(path, codec, len(names))
    if len(names) > 1:
        _check_start(path, codec, names, separator, notes)
    csv.field_size_limit(2**31 - 1)  # `Rows` has a limit of its own.
    with open_text(path, codec) as file:
        cast("io.TextIOWrapper", file).reconfigure(newline="")  # `Rows` notes the line ends.
        header: tables.Header = 0, names
        if not names:
            line = (read_line(file, private=False) or "").rstrip("\r\n")
            header = 1, next(iter(_split_rows(line, separator, has_quoting=True)), [])
        positions = columns.locate(header[1], location)
        reader = csv_files.Rows(file, header, separator, spaced=False, private=False)
        needs_quoting = separator in (",", ";")
        if len(separator) > 1 or (not needs_quoting and reader.lacks_quoting()):
            rows = reader.read_unquoted()
        else:
            rows = reader.read(tries_unquoted=False)
        is_labeled_text = len(header[1]) == 2 and positions.keys() == {"text", "label"}
        if is_labeled_text and separator not in USUAL_SEPARATORS:
            rows = _rejoin_texts(rows, positions["text"], separator, location, notes)
        yield from tables.read_rows(
            rows, header, columns, location, notes, delimited=True, private=False
        )


def _check_start(
    path: Path, codec: str, names: Sequence[str], separator: str, notes: list[str]
) -> None:
    """Refuse a separator that does not occur, and note if the file has a header after all."""
    if separator not in csv_files.read_start(path, codec):
        cause = f"the first lines do not contain --separator {separator!r}; correct or remove it"
        raise unreadable_error(Location(path.name), cause)
    rows = sample_rows(path, codec, separator)
    if not has_known_name(rows, names):
        return
    # A row that repeats the names is not read as a record.
    if [cell.strip().casefold() for cell in rows[0]] != [name.casefold() for name in names]:
        notes.append(
            f"warning: the first row of {path.name} is read as a record, but looks like a header; "
            "if it is one, remove --header"
        )


def _find_separator(path: Path, codec: str, width: int) -> str:
    if width == 1:
        return csv_files.SEPARATORS[0]  # It is in no text.
    for separator in USUAL_SEPARATORS:
        rows = sample_rows(path, codec, separator)
        if rows and len(rows[0]) == width:
            return separator
    raise unreadable_error(
        Location(path.name),
        f"no usual separator makes the {width} columns of --header; name every column, or add "
        "--separator",
    )


def _rejoin_texts(
    rows: Iterable[tables.Row], at: int, separator: str, location: Location, notes: list[str]
) -> Iterator[tables.Row]:
    """Give further separators to the text, which is the cell `at` of two, as in `a@b.org@spam`."""
    count = first = 0
    for number, cells in rows:
        if isinstance(cells, UnusableRecord) or tables.measure_width(cells) <= 2:
            yield number, cells
            continue
        count, first = count + 1, first or number
        end = at + len(cells) - 1
        yield number, [*cells[:at], separator.join(cells[at:end]), *cells[end:]]
    if count:
        notes.append(
            f"In {count:,} of the rows, a further {separator!r} is read as part of the text "
            f"(first: {location.at(first)})."
        )
