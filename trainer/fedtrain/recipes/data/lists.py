"""Reads a list that a table has as text in a cell."""

import ast
import re
import warnings

from fedtrain.recipes.data.json_files import parse_json
from fedtrain.recipes.data.parquet_excel import stringify
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.data.values import read_text

ITEM = re.compile(r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|-?\d+\b""")
# NumPy, and therefore `datasets.to_csv`, prints no commas, and Python would join such strings.
ARRAY = re.compile(rf"\[\s*(?:(?:{ITEM.pattern})\s*)*\]")


def parse_list(cell: str) -> list[object] | None:
    """Return the list that JSON, Python or NumPy has written, or None if `cell` is not one."""
    cell = cell.strip()
    if not (cell.startswith("[") and cell.endswith("]")):
        return None
    if isinstance(found := parse_json(cell), list):
        return found
    if ARRAY.fullmatch(cell):
        cell = f"[{','.join(ITEM.findall(cell))}]"
    try:
        with warnings.catch_warnings(action="ignore"):  # They would quote the cell.
            items = ast.literal_eval(cell)
        found = stringify([list(item) if isinstance(item, tuple) else item for item in items])
    except ValueError, SyntaxError, TypeError, AttributeError, RecursionError, MemoryError:
        return None
    return found if isinstance(found, list) else None


def read_words(value: object, what: str) -> list[object]:
    """Return a list, or the items of a cell that has a list or words separated by spaces."""
    if isinstance(value, list):
        return value
    cell = read_text(value, what)
    found = parse_list(cell)
    if found is None and len(words := cell.split()) > 1:
        return list(words)
    if found is None:
        raise UnusableRecord(
            f"{what} is not a list; save a file that has one token in each row as .tsv or .conll"
        )
    return found
