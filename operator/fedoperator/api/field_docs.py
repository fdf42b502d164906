"""Reads field descriptions, the strings under the fields in the source code of the models.

pydantic could do this too, but it would do so for all models whenever a command starts.
"""

import functools
import inspect
import re
import sys
from collections.abc import Mapping

import pydantic

_CLASS = re.compile(r"^class (\w+)", re.MULTILINE)
_STRING = r'^    """(.*?)"""'
_FIELD = r"^    (\w+): [^\n]*\n(?:(?: {8}|    [)\]}])[^\n]*\n)*"
"""Matches the source of a field: its first line, and any continuation lines."""

_DESCRIBED = re.compile(f"(?:{_FIELD})?{_STRING}", re.MULTILINE | re.DOTALL)


def read_descriptions(model: type[pydantic.BaseModel]) -> Mapping[str, str]:
    """The description of each field that has one, by the field's name in Python."""
    found: dict[str, str] = {}
    for owner in reversed(model.__mro__):
        if issubclass(owner, pydantic.BaseModel) and owner is not pydantic.BaseModel:
            found |= _parse_module(owner.__module__).get(owner.__name__, {})
    return found


@functools.cache
def _parse_module(name: str) -> Mapping[str, Mapping[str, str]]:
    """The descriptions of the fields of each class in a module."""
    _, *parts = _CLASS.split(inspect.getsource(sys.modules[name]))
    return dict(zip(parts[::2], map(_parse_class, parts[1::2]), strict=True))


def _parse_class(source: str) -> dict[str, str]:
    found = _DESCRIBED.findall(source)
    return {field: inspect.cleandoc(text) for field, text in found if field}
