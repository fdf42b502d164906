"""Lists the columns of a Parquet file, in which a name such as `data.text` is a struct's field."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

lazy from pyarrow import types

from fedtrain.recipes.data.columns import Columns, normalize_name


@dataclass(frozen=True, slots=True)
class ParquetColumn:
    """The `keys` lead from a row to a value of the Arrow type `stored`."""

    keys: tuple[str, ...]
    stored: Any

    @property
    def name(self) -> str:
        return ".".join(self.keys)

    def pick(self, row: object) -> object:
        value = row
        for key in self.keys:
            value = value.get(key) if isinstance(value, dict) else None
        return value


def list_columns(schema: Any, columns: Columns) -> list[ParquetColumn]:
    """The schema's columns, and the fields of each struct that a dotted name leads into."""
    whole = set(map(normalize_name, schema.names))  # A column's own name may have a dot too.
    paths = [path for path in columns.dotted_names if path not in whole]
    return list(_unnest(schema, (), paths, columns))


def _unnest(
    fields: Any, outer: tuple[str, ...], paths: Sequence[str], columns: Columns
) -> Iterator[ParquetColumn]:
    for field in fields:
        column = ParquetColumn((*outer, field.name), field.type)
        name = normalize_name(column.name)
        is_opened = types.is_struct(field.type) and any(p.startswith(f"{name}.") for p in paths)
        if is_opened:
            yield from _unnest(field.type, column.keys, paths, columns)
        if not is_opened or columns.is_printed_whole(name):
            yield column
