"""Finds a column of people's IDs that a split would ignore, so that a model would be tested on
people whom it has learned."""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path

from fedtrain.errors import DataError
from fedtrain.recipes.data import people
from fedtrain.recipes.data.column_report import PERSON_ID
from fedtrain.recipes.data.columns import Columns, normalize_name, spell_key
from fedtrain.recipes.data.formats import get_format
from fedtrain.recipes.data.record_types import Record, UnusableRecord, try_record
from fedtrain.recipes.data.values import read_text

FEWEST_RECURRING = 10
"""A column in which fewer IDs recur may name sites, or have a few duplicates."""

Read = Callable[[Path, Columns], Iterable[Record]]


def find_column(
    files: Sequence[Path],
    list_records: Callable[[Path], Iterable[Record]],
    read: Read,
    spared: Collection[str],
) -> str | None:
    """The name of such a column in `files`, which share their IDs. Raises DataError.

    Args:
        list_records: Reads a file as the recipe does.
        read: Reads other columns of it.
        spared: The columns that have another meaning, such as a label or a branch.
    """
    spellings: dict[str, str] = {}
    having: dict[str, list[Path]] = {}
    for path in files:
        names = _list_unused(list_records(path), is_table=get_format(path).is_table)
        for folded, name in names.items():
            spellings.setdefault(folded, name)
            having.setdefault(folded, []).append(path)
    for folded in sorted(having.keys() - set(map(normalize_name, spared))):
        ids = (one for path in having[folded] for one in _read_ids(path, read, spellings[folded]))
        if _has_recurring(ids):
            return spellings[folded]
    return None


def describe(column: str) -> str:
    return (
        f"the IDs in column {column!r} recur, so the model would be tested on people whom it has "
        "learned, and would score too high"
    )


def _list_unused(records: Iterable[Record], *, is_table: bool) -> dict[str, str]:
    """The columns with a person's usual name in records without a person, by their normal form."""
    found: dict[str, str] = {}
    last: Sequence[str] = ()
    for record in records:
        if isinstance(record.values, UnusableRecord):
            continue
        if "patient" not in record.values and record.names != last:
            last = record.names
            for name in filter(lambda one: PERSON_ID.fullmatch(normalize_name(one)), last):
                found.setdefault(normalize_name(name), spell_key(name).strip())
        if is_table:  # Its rows all have the same columns.
            break
    return found


def _read_ids(path: Path, read: Read, name: str) -> Iterator[str]:
    try:
        for record in read(path, Columns({"id": name}, [(("id",), ())])):
            if not isinstance(record.values, UnusableRecord):
                text = try_record(read_text, record.values.get("id"), "the ID")
                if isinstance(text, str) and not people.is_placeholder(text):
                    yield people.normalize_id(text)
    except DataError as error:
        # A tool's export may have the name within a record, where no flag could choose it.
        if error.reason != "ColumnMissing":
            raise


def _has_recurring(ids: Iterable[str]) -> bool:
    seen: set[str] = set()
    recurring: set[str] = set()
    for one in ids:
        if one in seen:
            recurring.add(one)
        seen.add(one)
        if len(recurring) >= FEWEST_RECURRING:
            return True
    return False
