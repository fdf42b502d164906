"""Copies the comments of values.yaml into values.schema.json and the chart's README.

In values.yaml, the comment above a field is the field's description, and each field has its own
line. An object whose keys users choose is on one line, like `labels: {a: b}`.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass

from generate import HEADER, ROOT

VALUES, SCHEMA, README = (
    f"charts/fedtrain/{name}" for name in ("values.yaml", "values.schema.json", "README.md")
)
BEGIN, END = f"<!-- values: {HEADER} -->\n", "<!-- /values -->\n"

_FIELD = re.compile(r"( *)([A-Za-z]\w*):(?: (.*))?")


@dataclass(frozen=True, slots=True)
class Value:
    """A field of values.yaml. path: the names of the field and of the objects around it. default:
    the field's value as text, or None for an object of fields."""

    path: tuple[str, ...]
    default: str | None
    text: str

    @property
    def name(self) -> str:
        return ".".join(self.path)


def values(text: str) -> Iterator[Value]:
    """The fields of a values.yaml, in order. Raises ValueError if a field has no comment."""
    comments: list[str] = []
    path: list[str] = []
    for line in text.splitlines():
        comment = re.fullmatch(r" *# ?(.*)", line)
        if comment:
            comments.append(comment[1])
            continue
        field = _FIELD.fullmatch(line)
        if field:
            indent, name, default = field.groups()
            path = [*path[: len(indent) // 2], name]
            if not comments:
                raise ValueError(f"{'.'.join(path)}: has no description; write a comment above it")
            yield Value(tuple(path), default, " ".join(comments))
        comments = []


def schema(text: str, described: list[Value]) -> str:
    """The text of values.schema.json with the fields' descriptions. Raises ValueError if the schema
    lacks a field."""
    document = json.loads(text)
    for value in described:
        parent, found = {}, document
        for name in value.path:
            parent, found = found, found.get("properties", {}).get(name)
            if found is None:
                raise ValueError(f"{value.name}: is not in values.schema.json")
        rest = {key: rule for key, rule in found.items() if key != "description"}
        parent["properties"][value.path[-1]] = {"description": value.text, **rest}
    return json.dumps(document, indent=2) + "\n"


def readme(text: str, described: list[Value]) -> str:
    """The chart's README with a table of the values."""
    before, rest = text.split(BEGIN)
    _, after = rest.split(END)
    return before + BEGIN + "".join(_table(described)) + END + after


def _table(described: list[Value]) -> Iterator[str]:
    yield "\n| Value | Default | Description |\n|---|---|---|\n"
    for value in described:
        if value.default is not None:
            text = value.text.replace("|", "\\|")
            yield f"| `{value.name}` | `{value.default}` | {text} |\n"
    yield "\n"


def files() -> dict[str, str]:
    described = list(values((ROOT / VALUES).read_text()))
    return {
        SCHEMA: schema((ROOT / SCHEMA).read_text(), described),
        README: readme((ROOT / README).read_text(), described),
    }
