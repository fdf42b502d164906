"""Converts Python objects to the plain values that a YAML parser would return."""

import dataclasses
import numbers
from collections.abc import Mapping
from pathlib import PurePath
from typing import Any

import pydantic
from pydantic.alias_generators import to_camel

Schema = Mapping[str, Any]


def to_plain(value: Any, schema: Schema) -> Any:
    """Convert a value to dicts, lists and scalars. Raises ValueError if YAML cannot express it.

    snake_case keys become camelCase where the schema has such a field. Other keys stay as they are,
    because they are either the user's own (`parameters`, labels) or for validation to report. A
    string in a list keyed by name, such as `participants`, becomes `{"name": ...}`.
    """
    if isinstance(value, pydantic.BaseModel):
        value = value.model_dump(mode="json", by_alias=True, exclude_unset=True)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        value = dataclasses.asdict(value)
    if isinstance(value, Mapping):
        return _mapping(value, schema)
    if isinstance(value, list | tuple | set | frozenset):
        items = sorted(value) if isinstance(value, set | frozenset) else value
        item_schema = schema.get("items", {})
        named = schema.get("x-kubernetes-list-map-keys") == ["name"]
        return [
            {"name": v} if named and isinstance(v, str) else to_plain(v, item_schema) for v in items
        ]
    return _scalar(value)


def _mapping(given: Mapping[Any, Any], schema: Schema) -> dict[str, Any]:
    fields, free = schema.get("properties", {}), schema.get("additionalProperties")
    of_free = free if isinstance(free, Mapping) else {}
    result: dict[str, Any] = {}
    for key, value in given.items():
        if not isinstance(key, str):
            raise ValueError(f"{key!r} is not a string; use strings as keys of mappings")
        camel = to_camel(key)
        name = camel if camel in fields and key not in fields else key
        if name in result:
            raise ValueError(f"{key} and {name} are the same field; give only one of them")
        result[name] = to_plain(value, fields.get(name, of_free))
    return result


def _scalar(value: Any) -> Any:
    """Turn a numpy number into a Python number, and a path into text."""
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, str):
        return str.__str__(value)  # a member of a StrEnum becomes its value
    if isinstance(value, numbers.Integral):
        return int(value)
    if isinstance(value, numbers.Real):
        return float(value)
    if hasattr(value, "tolist"):  # `value` is an array, a tensor or numpy's bool
        return value.tolist()
    if isinstance(value, PurePath):
        return str(value)
    remedy = "use strings, numbers, lists and mappings"
    raise ValueError(f"a value of type {type(value).__name__} cannot be written as YAML; {remedy}")
