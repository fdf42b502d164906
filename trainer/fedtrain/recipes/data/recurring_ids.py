"""Finds a column of people's IDs that a split would ignore, so that a model would be tested on
people whom it has learned."""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path

from fedtrain.errors import DataError
from fedtrain.recipes.data import people
from fedtrain.recipes.data.column_report import PERSON_ID
from fedtrain.recipes.data.columns import Columns, normalize_name, spell_key
from fedtrain.recipes.data.formats import get_format
from fedtrain.recipes.data.record_types import Location, Record, UnusableRecord, try_record
from fedtrain.recipes.data.values import read_text

FEWEST_RECURRING = 10
"""A column in which fewer IDs recur may name sites, or have a few duplicates."""

Read = Callable[[Path, Columns], Iterable[Record]]


def find_column(
    files: Sequence[Path],
    list_records: Callable[[Path], Iterable[Record]],
    read: Read,
    spared: Collection[str],
    returning: Collection[tuple[str, str]] = (),
) -> str | None:
    """The name of such a column in `files`, which share their IDs. Raises DataError.

    Args:
        list_records: Reads a file as the recipe does.
        read: Reads other columns of it.
        spared: The columns that have another meaning, such as a label or a branch.
        returning: The normal forms of the columns and IDs that also occur outside `files`.
    """
    spellings: dict[str, str] = {}
    having: dict[str, list[Path]] = {}
    for path in files:
        for folded, name in list_columns(path, list_records).items():
            spellings.setdefault(folded, name)
            having.setdefault(folded, []).append(path)
    for folded in sorted(having.keys() - set(map(normalize_name, spared))):
        name = spellings[folded]
        ids = (person for path in having[folded] for _, person in read_ids(path, read, name))
        if _has_recurring(ids, {person for column, person in returning if column == folded}):
            return name
    return None


def describe(column: str, *, has_earlier: bool = False) -> str:
    where = " here or from the earlier project" if has_earlier else ""
    return (
        f"the IDs in column {column!r} recur{where}, so the model would be tested on people whom "
        "it has learned, and would score too high"
    )


def list_columns(path: Path, list_records: Callable[[Path], Iterable[Record]]) -> dict[str, str]:
    """The columns with a person's usual name in records without a person, by their normal form."""
    found: dict[str, str] = {}
    last: Sequence[str] = ()
    is_table = get_format(path).is_table
    for record in list_records(path):
        if isinstance(record.values, UnusableRecord):
            continue
        if "patient" not in record.values and record.names != last:
            last = record.names
            for name in filter(lambda one: PERSON_ID.fullmatch(normalize_name(one)), last):
                found.setdefault(normalize_name(name), spell_key(name).strip())
        if is_table:  # Its rows all have the same columns.
            break
    return found


def read_ids(path: Path, read: Read, name: str) -> Iterator[tuple[Location, str]]:
    """The place and the normal form of each ID in the column `name`. Raises DataError."""
    try:
        for record in read(path, Columns({"id": name}, [(("id",), ())])):
            if not isinstance(record.values, UnusableRecord):
                text = try_record(read_text, record.values.get("id"), "the ID")
                if isinstance(text, str) and not people.is_placeholder(text):
                    yield record.location, people.normalize_id(text)
    except DataError as error:
        # A tool's export may have the name within a record, where no flag could choose it.
        if error.reason != "ColumnMissing":
            raise


def _has_recurring(ids: Iterable[str], known: Collection[str]) -> bool:
    seen = set(known)
    recurring: set[str] = set()
    for one in ids:
        if one in seen:
            recurring.add(one)
        seen.add(one)
        if len(recurring) >= FEWEST_RECURRING:
            return True
    return False
