"""Reads JSON Lines and JSON, one record at a time."""

import json
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TextIO

from fedtrain.recipes.data.columns import Columns, normalize_name
from fedtrain.recipes.data.decoding import BLOCK, open_text, read_lines
from fedtrain.recipes.data.record_types import (
    MAX_RECORD_CHARACTERS,
    Location,
    Record,
    UnusableRecord,
    too_large_error,
    unreadable_error,
)

SPACE = re.compile(r"[\s\ufeff]*")
WRAPPER = re.compile(r'\{\s*"(data|records|rows|items|examples)"\s*:\s*(?=\[)', re.IGNORECASE)
# A file whose first line ends inside an object or a list is JSON, whatever its extension says.
DOCUMENT = re.compile(r"\s*(\[|\{[ \t]*\n)")
AMBIGUOUS = UnusableRecord("appears twice in the record")


def _build_object(pairs: list[tuple[str, object]]) -> dict[str, object]:
    members: dict[str, object] = {}
    for key, value in pairs:
        name = normalize_name(key)
        members[name] = AMBIGUOUS if name in members else value
    return members


# Numbers keep their spelling, and NaN is how pandas writes a missing value.
DECODER = json.JSONDecoder(
    object_pairs_hook=_build_object,
    parse_int=str,
    parse_float=str,
    parse_constant=lambda _: None,
    strict=False,
)


def parse_json(text: str) -> object:
    """Return the value of a JSON text, with folded keys, or else an `UnusableRecord`."""
    try:
        return DECODER.decode(text)
    except json.JSONDecodeError as error:
        return UnusableRecord(f"is not valid JSON at character {error.pos + 1}")
    except RecursionError:
        return UnusableRecord("is nested too deeply")


def read_json(path: Path, encoding: str, columns: Columns, location: Location) -> Iterator[Record]:
    with open_text(path, encoding) as file:
        is_document = path.suffix.lower() == ".json" or DOCUMENT.match(file.read(BLOCK))
    with open_text(path, encoding) as file:
        values = _Document(file, location).read() if is_document else _read_lines(file, location)
        yield from _pick_columns(values, columns, location)


def _read_lines(file: TextIO, location: Location) -> Iterator[tuple[int, object]]:
    for number, line in enumerate(read_lines(file, location), 1):
        if line.strip():
            yield number, parse_json(line.rstrip().removesuffix(","))


def _pick_columns(
    values: Iterable[tuple[int, object]], columns: Columns, location: Location
) -> Iterator[Record]:
    """Read all records in the shape of the first that has one."""
    roles, first = None, None
    for number, value in values:
        here = location.at(number)
        if not isinstance(value, dict):
            cause = value if isinstance(value, UnusableRecord) else "is not a JSON object"
            yield Record(here, UnusableRecord(f"the record {cause}"))
        elif roles := roles or columns.match(list(value)):
            # An export may leave out empty values, so the first record need not have this column.
            if "patient" in value and "patient" not in roles.values():
                roles.setdefault("patient", "patient")
            yield Record(here, {role: value.get(name) for role, name in roles.items()})
        else:
            first = first or here
            yield Record(here, UnusableRecord("the record is missing a column"))
    if first and not roles:
        raise columns.missing_error(first)


class _Document:
    """A window on a JSON file that has a list of records, or one record after another."""

    def __init__(self, file: TextIO, location: Location) -> None:
        self._file, self._place = file, location
        self._text, self._at, self._line = "", 0, 1

    def read(self) -> Iterator[tuple[int, object]]:
        while self._peek():
            if len(self._text) - self._at < 1024:
                self._extend()
            if wrapper := WRAPPER.match(self._text, self._at):
                self._advance(wrapper.end())
                yield from self._read_list()
                self._expect("}")
            elif self._peek() == "[":
                yield from self._read_list()
            else:
                yield self._read_value()

    def _read_list(self) -> Iterator[tuple[int, object]]:
        self._expect("[")
        while self._peek() != "]":
            yield self._read_value()
            if self._peek() != "]":
                self._expect(",")
        self._expect("]")

    def _read_value(self) -> tuple[int, object]:
        location = self._place.at(line := self._line)
        while True:
            try:
                value, end = DECODER.raw_decode(self._text, self._at)
                break
            except RecursionError:
                raise unreadable_error(location, "the record is nested too deeply") from None
            except json.JSONDecodeError as error:
                # The window may end inside the record: in a string, or in its last few characters.
                is_cut = error.msg.startswith("Unterminated") or error.pos > len(self._text) - 16
                if is_cut and len(self._text) - self._at > MAX_RECORD_CHARACTERS:
                    raise too_large_error(location) from None
                if not (is_cut and self._extend()):
                    self._advance(error.pos)
                    raise unreadable_error(
                        location.at(self._line), "the file is not valid JSON"
                    ) from None
        if end - self._at > MAX_RECORD_CHARACTERS:
            raise too_large_error(location)
        self._advance(end)
        return line, value

    def _expect(self, character: str) -> None:
        if self._peek() != character:
            cause = f"the file is not a JSON list of records; expected '{character}'"
            raise unreadable_error(self._place.at(self._line), cause)
        self._advance(self._at + 1)

    def _peek(self) -> str:
        """Skip white space, and return the next character, or "" at the end of the file."""
        while True:
            space = SPACE.match(self._text, self._at)
            assert space
            self._advance(space.end())
            if self._at < len(self._text) or not self._extend():
                return self._text[self._at : self._at + 1]

    def _advance(self, to: int) -> None:
        self._line += self._text.count("\n", self._at, to)
        self._at = to

    def _extend(self) -> bool:
        if block := self._file.read(BLOCK):
            self._text, self._at = self._text[self._at :] + block, 0
        return bool(block)
