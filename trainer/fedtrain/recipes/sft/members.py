"""Reads the members of the JSON objects in a conversation, and finds those that are not read."""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from fedtrain.recipes.data.columns import normalize_name
from fedtrain.recipes.data.json_files import JsonValue
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.data.values import read_text

Members = Mapping[str, object]


def is_empty(value: object) -> bool:
    return (value.value if isinstance(value, JsonValue) else value) in (None, "", "[]", [])


def list_unread(members: Members, read: Collection[str], *synonyms: Sequence[str]) -> Iterator[str]:
    """The keys of an object whose content is lost. Parquet gives it others' keys too, as None.

    Args:
        read: The keys that are read, or that say nothing about the conversation.
        synonyms: Groups of keys, of which only the first one with a value is read.
    """
    kept = set(read)
    for group in synonyms:
        first = next((members[key] for key in group if not is_empty(members.get(key))), None)
        kept.update(key for key in group if members.get(key) == first)
    for key, value in members.items():
        contents = value.values() if isinstance(value, dict) else [value]
        if key not in kept and not all(map(is_empty, contents)):
            yield key


def fold_keys(members: Members) -> dict[str, object]:
    return {normalize_name(key): value for key, value in members.items()}


def read_exact_json(value: object, what: str) -> Any:
    if isinstance(value, JsonValue):
        return parse_exactly(value.find_text(), what)
    if isinstance(value, list | dict):  # Parquet gives an object the keys of all the others.
        raise UnusableRecord(f"{what} has tools or arguments as objects; store them as JSON text")
    return parse_exactly(read_text(value, what), what)


def parse_exactly(text: str, what: str) -> Any:
    try:
        return json.loads(text, strict=False)
    except ValueError, RecursionError:
        raise UnusableRecord(f"{what} has JSON that is not valid") from None


def dump_json(value: object, what: str) -> str:
    return read_text(json.dumps(value, ensure_ascii=False), what)
