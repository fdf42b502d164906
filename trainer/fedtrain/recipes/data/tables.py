"""Makes records of the rows of a table, whichever format it has."""

import sys
from collections.abc import Iterable, Iterator, Sequence

from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.record_types import (
    Location,
    MultilineCell,
    Record,
    UnusableRecord,
    WholeRow,
    unreadable_error,
)

MAX_TITLE_ROWS = 50

Header = tuple[int, Sequence[str]]  # the number of a line or row, and its cells
Row = tuple[int, Sequence[str] | UnusableRecord]


def find_header(rows: Iterable[Row], columns: Columns, *, private: bool) -> Header | None:
    """Return the first row that names the columns; the rows above it are a title."""
    headers = (
        (number, cells)
        for number, cells in rows
        if not isinstance(cells, UnusableRecord) and columns.match(cells)
    )
    first = next(headers, None)
    if first is None or is_final(first, columns, private=private):
        return first
    # A title can be the one word "Text", so a later row wins if it names more columns.
    return max([first, *headers], key=lambda row: columns.count_required(row[1]))


def is_final(header: Header, columns: Columns, *, private: bool) -> bool:
    """Whether the first row that names the columns is the header, whatever follows it.

    A file to predict for may lack its labels, so a row of data could name more columns.
    """
    return private or (columns.whole_rows and sum(bool(name.strip()) for name in header[1]) > 1)


def measure_width(cells: Sequence[str]) -> int:
    """Return the number of cells up to the last one that is not empty."""
    return next((n for n in range(len(cells), 0, -1) if cells[n - 1].strip()), 0)


def has_width(cells: Sequence[str], width: int) -> bool:
    """Whether a row has a cell for each of `width` columns, and only empty ones beyond them."""
    return measure_width(cells) <= width <= len(cells)


def read_rows(
    rows: Iterable[Row],
    header: Header,
    columns: Columns,
    location: Location,
    notes: list[str],
    *,
    delimited: bool,
    private: bool,
) -> Iterator[Record]:
    """Yield a record for each row below `header` that is neither empty nor the header again.

    With `columns.whole_rows` those are unusable records, so that the others keep their places, and
    only the empty rows at the end are left out.

    In a `delimited` file, a row of another width means that a separator or line break in a cell
    lacks its quotes, so its cells are in the wrong columns. A shifted row can end with an empty
    cell too, so rows may end with more separators than the header only if all earlier rows did, or
    with `private`, where earlier rows have no say.
    """
    start, names = header
    positions = columns.locate(names, location.at(start))
    if start > 1:
        notes.append(f"{location.at(start)} is the header, and what is above it is not read")
    width = measure_width(names)
    # Spaces around the header's names show that the file is aligned, and are no part of the values.
    padded = delimited and any(name != name.strip() for name in names[:width])
    named = names[:width]
    shortest, titles, is_export = sys.maxsize, _fold(named), columns.is_export(named)

    def keep_whole(cells: Sequence[str]) -> WholeRow | None:
        if not columns.whole_rows:
            return None
        cells = cells[: max(width, measure_width(cells))]
        if padded:
            return WholeRow([name.strip() for name in named], [cell.strip() for cell in cells])
        return WholeRow(named, cells)

    if columns.whole_rows:
        rows = _keep_inner_rows(rows, header, delimited=delimited)
    for number, cells in rows:
        if number <= start:
            continue
        if isinstance(cells, UnusableRecord):
            yield Record(location.at(number), cells)
            continue
        if columns.whole_rows and cells:  # They are written out again, with their own line ends.
            cells = [cell.written if isinstance(cell, MultilineCell) else cell for cell in cells]
        if not (filled := measure_width(cells)):
            if whole := keep_whole(cells):
                yield Record(location.at(number), UnusableRecord("the row is empty"), whole=whole)
            continue
        may_be_header = filled == width and _fold(cells[:1])[0] in titles
        if may_be_header and sorted(folded := _fold(cells[:filled])) == sorted(titles):
            if folded == titles:
                if whole := keep_whole(cells):
                    cause = "the row repeats the header"
                    yield Record(location.at(number), UnusableRecord(cause), whole=whole)
                continue
            cause = "a second header has the columns in a different order; split the file there"
            raise unreadable_error(location.at(number), cause)
        is_shifted = not private and len(cells) > max(shortest, len(names))
        if delimited and (is_shifted or not has_width(cells, width)):
            more = "fewer" if len(cells) < width else "more"
            cause = f"the row has {more} cells than the header; check its quotes"
            yield Record(location.at(number), UnusableRecord(cause), whole=keep_whole(cells))
            continue
        shortest = min(shortest, len(cells))
        if is_export:
            picked, shown = columns.pick_row(named, [c.strip() for c in cells] if padded else cells)
            yield Record(location.at(number), picked, shown, whole=keep_whole(cells))
            continue
        values = {role: cells[at] if at < len(cells) else "" for role, at in positions.items()}
        if padded:
            values = {role: value.strip() for role, value in values.items()}
        yield Record(location.at(number), values, named, whole=keep_whole(cells))


def _keep_inner_rows(rows: Iterable[Row], header: Header, *, delimited: bool) -> Iterator[Row]:
    """The rows below `header` up to the last filled one, with those that a sheet leaves out."""
    last, width = header[0], len(header[1])
    empty: list[int] = []
    for number, cells in rows:
        if number <= last:
            continue
        # In a table of one column, "" is a row with an empty value, unlike an empty line.
        if isinstance(cells, UnusableRecord) or measure_width(cells) or len(cells) == width == 1:
            yield from ((at, ()) for at in (empty if delimited else range(last + 1, number)))
            yield number, cells
            last, empty = number, []
        else:
            empty.append(number)


def _fold(cells: Sequence[str]) -> list[str]:
    return [cell.strip().casefold() for cell in cells]
