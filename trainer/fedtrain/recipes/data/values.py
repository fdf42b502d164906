"""Reads the value of one column of a record."""

import unicodedata

from fedtrain.recipes.data.decoding import UNDECODED
from fedtrain.recipes.data.record_types import LeftOut, UnusableRecord


def read_text(value: object, what: str, *, required: bool = True) -> str:
    """Return a value with Unix line ends and composed accents; `what` names it in errors."""
    if type(value) is str and value.isascii() and value.isprintable() and value.strip():
        return value  # Most values are such, and need none of the steps below.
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
