"""Finds the value of a template's placeholder in a record, and tells an empty field from a typo."""

import enum
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from fedtrain.recipes.data.column_report import describe_fields
from fedtrain.recipes.data.columns import Columns, Placeholder, normalize_name
from fedtrain.recipes.data.lists import parse_list
from fedtrain.recipes.data.record_types import (
    DamagedRecord,
    Location,
    MissingField,
    Record,
    UnusableRecord,
    try_record,
)
from fedtrain.recipes.data.remedies import warn


class Gap(enum.Enum):
    """Why a field has no value."""

    NULL = enum.auto()
    NO_COLUMN = enum.auto()
    NO_MEMBER = enum.auto()
    EMPTY_PARENT = enum.auto()
    """The list or object around it is empty, which says nothing about the field's name."""


class EmptyField(MissingField):
    """A field is null or left out, unlike one whose path leads into a text or a damaged cell."""

    def __init__(self, field: str, present: str, gap: Gap) -> None:
        super().__init__(field, present)
        self.gap = gap


def find_value(
    placeholder: Placeholder, values: Mapping[str, object], names: Sequence[str]
) -> object:
    """The value in a record whose columns have these `names`. Raises UnusableRecord."""
    for source in placeholder.sources:
        if source.role in values:
            break
    value = values.get(source.role)
    if value is None:
        gap = Gap.EMPTY_PARENT if source.steps else Gap.NULL
        if source.column not in map(normalize_name, names):
            gap = Gap.NO_COLUMN
        filled = [name for name in names if name != source.column]
        raise EmptyField(placeholder.title, f"it has {describe_fields(filled)}", gap)
    for depth, step in enumerate(source.steps):
        if isinstance(value, UnusableRecord):
            break
        outer = _parse_cell(value) if isinstance(value, str) else value
        value = _get_member(outer, step)
        if value is None:
            path = ".".join([source.column, *source.steps[:depth]])
            present = f"{path} has {_describe_members(outer)}"
            if found := _find_gap(outer, source.steps[depth:]):
                raise EmptyField(placeholder.title, present, found)
            raise MissingField(placeholder.title, present)
    if isinstance(value, DamagedRecord):
        raise value
    return value


def _parse_cell(cell: str) -> object:
    """The list or object that a table has as text, in the notation of JSON or Python."""
    if not cell.strip():
        return {}
    if not cell.lstrip().startswith("{"):
        return parse_list(cell)
    found = parse_list(f"[{cell}]")
    return found[0] if found and len(found) == 1 else None


def _get_member(outer: object, step: str) -> object:
    if isinstance(outer, dict):
        return outer.get(step)
    if isinstance(outer, list) and step.isdecimal() and int(step) < len(outer):
        return outer[int(step)]
    return None


def _find_gap(outer: object, steps: Sequence[str]) -> Gap | None:
    """Why the first of `steps` finds nothing, or None if `outer` cannot have such a member."""
    step, *rest = steps
    if outer in ({}, []):
        return Gap.EMPTY_PARENT
    if isinstance(outer, dict):
        is_null = step in outer
    elif isinstance(outer, list) and step.isdecimal():
        is_null = int(step) < len(outer)
    else:
        return None
    if not is_null:
        return Gap.NO_MEMBER
    return Gap.EMPTY_PARENT if rest else Gap.NULL


def _describe_members(outer: object) -> str:
    if isinstance(outer, list):
        return "1 item" if len(outer) == 1 else f"{len(outer)} items"
    members = outer if isinstance(outer, dict) else {}
    return describe_fields([key for key, value in members.items() if value is not None])


def require_fields(
    read: Callable[[list[str]], Iterator[Record]],
    columns: Columns,
    location: Location,
    notes: list[str],
    *,
    private: bool,
) -> Iterator[Record]:
    """Yield the records of `read(notes)`, but first raise DataError if none has some field.

    With `private`, no record may decide whether the task fails, so `notes` gets a warning instead.
    """
    records = read(notes)
    first = list(itertools.islice(records, 1))
    unseen = _find_unseen(first, columns, private=private)
    if unseen:  # Searching ahead finds a typo before anything is tokenized.
        unseen = _find_unseen(read([]), columns, private=private)
    for placeholder, problem in unseen.items():
        if problem is None:
            continue
        if private:
            text = f"no record has the {placeholder.title}, so it is read as empty"
            notes.append(warn(str(location), f"{text}; check its name in recipe.data.templates"))
        elif problem.gap is Gap.NO_COLUMN:
            raise columns.missing_error(location)
        else:
            raise columns.missing_member_error(location, problem)
    yield from first
    yield from records


def _find_unseen(
    records: Iterable[Record], columns: Columns, *, private: bool
) -> dict[Placeholder, EmptyField | None]:
    """The fields that no record names, each with the problem of the first that leaves it out."""
    unseen: dict[Placeholder, EmptyField | None] = dict.fromkeys(columns.expected_fields)
    for record in records:
        if isinstance(record.values, DamagedRecord) and not private:
            return {}  # The reading fails at this record, and nothing can be read beyond it.
        if isinstance(record.values, UnusableRecord):
            continue
        for placeholder in list(unseen):
            found = try_record(find_value, placeholder, record.values, record.names)
            if not isinstance(found, UnusableRecord):
                del unseen[placeholder]
            elif isinstance(found, EmptyField):
                if found.gap is Gap.NULL:
                    del unseen[placeholder]
                elif found.gap is not Gap.EMPTY_PARENT:
                    unseen[placeholder] = unseen[placeholder] or found
        if not unseen:
            break
    return unseen
