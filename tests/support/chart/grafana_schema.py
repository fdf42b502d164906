"""Checks a dashboard against Grafana's schema, in the form of the classes that Grafana generates
from it. Those classes do not check anything themselves."""

import enum
import json
import types
import typing
from collections.abc import Iterator

from grafana_foundation_sdk.cog import plugins
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models.dashboard import Dashboard


def find_violations(document: dict) -> Iterator[str]:
    """The fields that the schema lacks, or whose values have another type."""
    plugins.register_default_plugins()
    parsed = Dashboard.from_json(document)
    yield from _find_dropped(document, json.loads(json.dumps(parsed, cls=JSONEncoder)), "")
    yield from _find_mistyped(parsed, "")


def _find_dropped(given: object, kept: object, path: str) -> Iterator[str]:
    if isinstance(given, dict):
        for key, value in given.items():
            if key in (kept or ()):
                yield from _find_dropped(value, kept[key], f"{path}.{key}")
            else:
                yield f"{path}.{key} is unknown"
    elif isinstance(given, list):
        for index, pair in enumerate(zip(given, kept, strict=True)):
            yield from _find_dropped(*pair, f"{path}[{index}]")


def _find_mistyped(value: object, path: str) -> Iterator[str]:
    if isinstance(value, list | dict):
        for key, one in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _find_mistyped(one, f"{path}[{key}]")
    elif hasattr(value, "to_json"):
        for name, hint in typing.get_type_hints(type(value)).items():
            field = getattr(value, name)
            if not _has_type(field, hint):
                yield f"{path}.{name} is {field!r}, not {hint}"
            yield from _find_mistyped(field, f"{path}.{name}")


def _has_type(value: object, hint: typing.Any) -> bool:
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin in (typing.Union, types.UnionType):
        return any(_has_type(value, one) for one in arguments)
    if origin is typing.Literal:
        return value in arguments
    if origin is list:
        return isinstance(value, list) and all(_has_type(one, arguments[0]) for one in value)
    if issubclass(kind := origin or hint, enum.Enum):
        return value in list(kind)
    if isinstance(value, dict) and hasattr(kind, "from_json"):  # the SDK leaves some lists unparsed
        return not any(_find_mistyped(kind.from_json(value), ""))
    return isinstance(value, int | float if kind is float else kind)
