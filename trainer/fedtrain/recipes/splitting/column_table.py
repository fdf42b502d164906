"""Shows a file's columns, so that its owner can choose among them."""

from fedtrain.common.printable import escape_unprintable
from fedtrain.recipes.data.column_report import MAX_NAME_LENGTH, MAX_SHOWN
from fedtrain.recipes.data.composition import restore_value
from fedtrain.recipes.splitting.roles import Table

_LONGEST_VALUE = 50


def tabulate_columns(table: Table) -> list[str]:
    """A line for each column, with its number of distinct values and the first of them."""
    if not table:
        return []
    rows = [("column", "distinct values", "first value")]
    for name, cells in list(table.items())[:MAX_SHOWN]:
        values = [str(one) for one in map(restore_value, cells) if one not in (None, "")]
        distinct = f"{len(set(values)):,} in {len(cells):,}" if cells else "not readable"
        first = _shorten(values[0], _LONGEST_VALUE) if values else ""
        rows.append((_shorten(name, MAX_NAME_LENGTH), distinct, first))
    width = max(len(name) for name, _, _ in rows)
    lines = [f"  {name:{width}}  {count:>15}  {first}".rstrip() for name, count, first in rows]
    if len(table) > MAX_SHOWN:
        lines.append(f"  and {len(table) - MAX_SHOWN} more")
    return lines


def _shorten(text: str, limit: int) -> str:
    line = " ".join(text.split())
    return escape_unprintable(line if len(line) <= limit else f"{line[: limit - 3]}...")
