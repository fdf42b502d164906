"""Tells from the start of a JSON file where its records are."""

import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

WRAPPER_KEYS = ("data", "records", "rows", "items", "examples")
WRAPPER = re.compile(rf'"({"|".join(WRAPPER_KEYS)})"\s*:\s*(?=\[)', re.IGNORECASE)
# A key has no brace here, so that one with a stray quote never hides the start of a record.
KEY = re.compile(r'"((?:[^"\\{\n]|\\[^{\n])*+)"\s*:\s*')
OBJECT = re.compile(r"[\s\ufeff]*\{\s*")
LIST = re.compile(r"\[\s*")
COMMA = re.compile(r"\s*,\s*")


@dataclass(frozen=True, slots=True)
class Layout:
    """Where the records of a JSON file are.

    Args:
        kind: `wrapped` for an object with the list of records among its keys, `keyed` for one with
            a record under each key, and `plain` for a list, or for one record after another.
        offset: The position of the wrapped list, or of the first key.
        has_stray_records: Whether there seem to be records in a place where none are read.
    """

    kind: Literal["plain", "wrapped", "keyed"] = "plain"
    offset: int = 0
    has_stray_records: bool = False


def find_layout(
    start: str, decoder: json.JSONDecoder, has_columns: Callable[[object], bool]
) -> Layout:
    """Return the layout of a file; an object that has the columns itself is a record.

    The kind of a wrapped or keyed file is the same whether or not its records are intact and fit
    into `start`, so that with a privacy budget none of them decides how the others are read.
    """

    def decode(at: int) -> tuple[object, int]:
        try:
            return decoder.raw_decode(start, at)
        except json.JSONDecodeError, RecursionError, MemoryError:
            return None, len(start)

    if not (opening := OBJECT.match(start)):
        return Layout()
    at = first = opening.end()
    whole, _ = decode(start.index("{"))
    if isinstance(whole, dict) and has_columns(whole) and not WRAPPER.match(start, first):
        is_by_column = all(isinstance(value, dict) for value in whole.values())
        if not is_by_column:  # which is how pandas writes a table
            return Layout()
    keys, is_object, has_stray_records = list[str](), list[bool](), False
    while key := KEY.match(start, at):
        if WRAPPER.match(start, at):
            return Layout("wrapped", key.end(), has_stray_records)
        keys.append(key[1])
        is_object.append(start.startswith("{", key.end()))
        if bracket := LIST.match(start, key.end()):
            has_stray_records |= has_columns(decode(bracket.end())[0])
        if not (comma := COMMA.match(start, decode(key.end())[1])):
            break
        at = comma.end()
    # Under a key that looks like an id, the first record may be null or otherwise unusable.
    if any(is_object) and (is_object[0] or any(map(str.isdigit, keys[0]))):
        return Layout("keyed", first, has_stray_records or has_columns(dict.fromkeys(keys)))
    return Layout("plain", 0, has_stray_records)
