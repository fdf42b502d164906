"""Reads the value of one column of a record."""

import unicodedata
from collections.abc import Mapping

from fedtrain.recipes.data.columns import CONTEXT_FOLLOWS, Columns
from fedtrain.recipes.data.decoding import UNDECODED
from fedtrain.recipes.data.record_types import LeftOut, UnusableRecord


def read_text(value: object, what: str, *, required: bool = True) -> str:
    """Return a value with Unix line ends and composed accents; `what` names it in errors."""
    if isinstance(value, LeftOut):
        raise LeftOut(str(value))
    if isinstance(value, UnusableRecord):
        raise value.about(what)
    if isinstance(value, bool):
        return str(value).lower()
    if value is not None and not isinstance(value, str):
        raise UnusableRecord(f"{what} is not text")
    if not value or value.isspace():
        if required:
            raise UnusableRecord(f"{what} is empty")
        return ""
    if "\0" in value or UNDECODED.search(value):
        raise UnusableRecord(f"{what} has bytes that are not text in the file's encoding")
    return unicodedata.normalize("NFC", value.replace("\r\n", "\n").replace("\r", "\n"))


def join_context(values: Mapping[str, object], columns: Columns) -> Mapping[str, object]:
    """Return the values with the context at the end of the prompt or text, as in Alpaca.

    An empty line separates the parts that are not empty. A context may be a list of texts.
    """
    if not columns.context_roles:
        return values
    main = next(role for role in CONTEXT_FOLLOWS if role in values)
    parts = []
    for role in (main, *columns.context_roles):
        value = values.get(role)
        for item in value if isinstance(value, list) and role != main else [value]:
            parts.append(read_text(item, f"column {columns.name(role)}", required=False))
    return {**values, main: "\n\n".join(filter(None, parts))}
