"""Makes records of the rows of a table, whichever format it has."""

import sys
from collections.abc import Iterable, Iterator, Sequence

from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.record_types import (
    Location,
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
    if private:
        return next(headers, None)
    # A title can be the one word "Text", so a later row wins if it names more columns.
    return max(headers, key=lambda row: columns.count_required(row[1]), default=None)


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

    for number, cells in rows:
        if number <= start:
            continue
        if isinstance(cells, UnusableRecord):
            yield Record(location.at(number), cells)
            continue
        # In a table of one column, "" is a row with an empty value, unlike an empty line.
        is_kept = columns.whole_rows and len(cells) == len(names) == 1
        if not (filled := measure_width(cells)) and not is_kept:
            continue
        if filled == width and sorted(folded := _fold(cells[:filled])) == sorted(titles):
            if folded == titles:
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


def _fold(cells: Sequence[str]) -> list[str]:
    return [cell.strip().casefold() for cell in cells]
