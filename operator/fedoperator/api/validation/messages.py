"""Turns a pydantic error into a message with the value, what is wrong with it, and the remedy."""

import difflib
import json
import re
from collections.abc import Iterable
from typing import Any

import pydantic_core

Path = tuple[int | str, ...]
Schema = dict[str, Any]

_KINDS = {
    "integer": "whole number",
    "number": "number",
    "string": "string",
    "boolean": "true or false",
    "array": "list",
    "object": "mapping",
}
# If a field's default is null in the schema, the field's description names the value that applies.
_DEFAULT = re.compile(r"[\w.]+(?= if left out)|(?<=Default: )[\w.-]+(?=\.(?: |$))")
_NUMBERS = {"integer": r"\d+", "number": r"\d+(\.\d+)?(e-?\d+)?"}


def format_path(path: Path) -> str:
    """("spec", "participants", 2, "name") → spec.participants[2].name, as kubectl writes it."""
    text = ""
    for part in path:
        text += f"[{part}]" if isinstance(part, int) else f".{part}" if text else part
    return text


def format_value(value: object) -> str:
    """A value as text on one line, at most 60 characters long."""
    if isinstance(value, dict | list):
        return "a mapping" if isinstance(value, dict) else "a list"
    text = json.dumps(value, ensure_ascii=False, default=str)
    return text if len(text) <= 60 else f"{text[:57]}..."


def describe_unknown_field(field: object, known: Iterable[str]) -> str:
    """The message for an unknown field, with the closest known field or else all of them."""
    names = sorted(known)
    near = closest_match(field, names)
    if near is not None:
        return f"no such field; did you mean {near}?"
    return f"no such field; remove it, or use one of {', '.join(names)}"


def closest_match(written: object, known: Iterable[str]) -> str | None:
    """The known name that is most similar to what the user wrote, in camelCase or snake_case."""
    names = {name.lower(): name for name in known}
    near = difflib.get_close_matches(str(written).replace("_", "").lower(), names, n=1)
    return names[near[0]] if near else None


def describe_error(detail: pydantic_core.ErrorDetails, spec: Schema) -> str:
    """The error message for one pydantic error. spec: the JSON schema of the object's spec."""
    path, value, kind = detail["loc"], detail["input"], detail["type"]
    parent, schema = _subschema(spec, path[:-1]), _subschema(spec, path)
    match kind:
        case "extra_forbidden":
            return describe_unknown_field(path[-1], parent.get("properties", {}))
        case "missing":
            return f"is missing; give {_describe_expected(schema)}"
        case "quantity":
            return f"{format_value(value)} is not a quantity; {detail['ctx']['remedy']}"
        case "too_long" | "too_short":
            assert isinstance(value, dict | list)
            entries = f"{len(value)} {'entry' if len(value) == 1 else 'entries'}"
            return f"{entries}; {_suggest_bounds(len(value), schema, 'Items', 'Properties')}"
    if "type" not in schema:
        return f"{format_value(value)}: {detail['msg']}; correct it"
    optional = path[-1] in parent.get("properties", {}) and path[-1] not in parent.get(
        "required", ()
    )
    fault = f"{format_value(value)} {_describe_fault(kind, schema)}"
    if (guess := _guess_value(kind, value, schema)) is not None:
        return f"{fault}; {guess}"
    left_out = _suggest_omitting(schema) if optional else ""
    return f"{fault}; {_suggest_fix(kind, value, schema)}{left_out}"


def _subschema(schema: Schema, path: Path) -> Schema:
    """The part of `schema` for the field at `path`; empty if the schema has no such field."""
    for part in path:
        values = schema.get("additionalProperties", {})
        inside = schema.get("properties", {}).get(part, values)
        schema = schema.get("items", {}) if isinstance(part, int) else inside
    return schema


def _describe_fault(kind: str, schema: Schema) -> str:
    """Why a value is invalid. 0 "is too small" for a field without a title, but "is not a rank" for
    one titled rank. A long name is still a name, so it always "is too long"."""
    if kind == "string_too_long":
        return "is too long"
    if "title" not in schema and kind == "string_too_short":
        return "is too short"
    if "title" not in schema and kind in ("greater_than", "greater_than_equal"):
        return "is too small"
    if "title" not in schema and kind in ("less_than", "less_than_equal"):
        return "is too large"
    return f"is not {_describe_type(schema)}"


def _describe_type(schema: Schema) -> str:
    if "enum" in schema:
        *others, last = (str(member) or '""' for member in schema["enum"])
        return f"{', '.join(others)} or {last}" if others else last
    noun = schema.get("title") or _KINDS[schema["type"]]
    article = "" if schema["type"] == "boolean" else "an " if noun[0] in "aeio" else "a "
    return f"{article}{noun}"


def _describe_expected(schema: Schema) -> str:
    noun = _describe_type(schema)
    if "example" in schema:
        return f"{noun}, like {schema['example']}"
    if schema.get("type") == "object":
        return f"{noun} of {', '.join(schema.get('properties', {}))}"
    if "maximum" in schema:
        return f"{noun} from {schema['minimum']} to {schema['maximum']}"
    return noun


def _guess_value(kind: str, value: object, schema: Schema) -> str | None:
    """A question that names the value that was probably meant, if there is one."""
    if "enum" in schema:
        near = closest_match(value, schema["enum"])
        return f"did you mean {near}?" if near else None
    if kind in ("string_too_long", "string_too_short"):
        return None
    if schema.get("title", "").startswith("fingerprint") and isinstance(value, str):
        digits = "".join(value.split())  # `fedtrain keys` prints them in groups
        if digits != value and re.fullmatch(schema["pattern"], digits.lower()):
            return f"it has spaces, so did you mean {digits.lower()}?"
    return None


def _suggest_fix(kind: str, value: object, schema: Schema) -> str:
    if "enum" in schema:
        return "use one of these"
    if kind in ("string_too_long", "string_too_short") and isinstance(value, str):
        return _suggest_bounds(len(value), schema, "Length")
    if isinstance(value, int | float) and not isinstance(value, bool) and "minimum" in schema:
        return _suggest_bounds(value, schema, "imum")
    if "example" in schema:
        return f"write it like {schema['example']}"
    match schema["type"]:
        case "object":
            return f"write {_describe_expected(schema)}"
        case "array":
            return "write one entry per line, each after a dash"
        case "boolean":
            return "write one of them, without quotes"
        case "string":
            return "write it in quotes"
    return f"use {schema['minimum']} to {schema['maximum']}" if "maximum" in schema else "write one"


def _suggest_bounds(size: float, schema: Schema, *what: str) -> str:
    """The remedy for a value out of bounds. `what` ends the keywords, like Items in minItems."""
    unit = " characters" if what == ("Length",) else ""
    least = next((schema[f"min{w}"] for w in what if f"min{w}" in schema), None)
    most = next((schema[f"max{w}"] for w in what if f"max{w}" in schema), None)
    if least is not None and (size <= least if schema.get("exclusiveMinimum") else size < least):
        if schema.get("exclusiveMinimum"):
            return f"use more than {least}"
        return f"use {least}{unit.removesuffix('s') if least == 1 else unit} or more"
    if most is not None and (size >= most if schema.get("exclusiveMaximum") else size > most):
        if schema.get("exclusiveMaximum"):
            return f"use less than {most}"
        return f"use {most}{unit} or less"
    # The value is within the bounds, so it must be a fraction where an integer is required.
    bounds = f", {least} or more" if most is None else f" from {least} to {most}"
    return f"use a whole number{bounds}"


def _suggest_omitting(schema: Schema) -> str:
    """The advice to leave the field out, with the field's default if the schema names one."""
    default = schema.get("default", _documented_default(schema))
    if default is None or isinstance(default, dict | list):
        return ", or leave it out"
    usual = default if isinstance(default, str) else json.dumps(default)
    return f", or leave it out for {usual}"


def _documented_default(schema: Schema) -> str | None:
    """The default that a description names ("1 if left out", "Default: 1."), if it is valid."""
    named = _DEFAULT.search(schema.get("description", ""))
    if named is None:
        return None
    if "enum" in schema:
        return named[0] if named[0] in schema["enum"] else None
    pattern = _NUMBERS.get(schema["type"])
    return named[0] if pattern and re.fullmatch(pattern, named[0]) else None
