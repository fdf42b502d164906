"""Writes records as their file has them, with the predictions in further columns."""

import csv
import functools
import json
import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import TextIO

from fedtrain.recipes.data.columns import normalize_name
from fedtrain.recipes.data.json_files import parse_json
from fedtrain.recipes.data.parquet_excel import stringify
from fedtrain.recipes.data.record_types import Record, WholeRow

OWN_COLUMNS = ("prediction", "probability", "reason")

_NUMBER = re.compile(
    r"\s*+[-+] *+([.,]?[0-9][0-9.,'\u2019 \xa0\u2009\u202f]*+([eE][-+]?[0-9]+)?"
    r"(%|[^\W\d_]{1,3}\.?)?)?\s*"  # a unit, such as EUR or kr.
)
_FORMULA = re.compile(r"[\s\"]*[-+=@\uff0b\uff0d\uff1d\uff20]")
# A spreadsheet that expects semicolons splits a cell at them, whatever the quotes say.
_SEMICOLON = ";"
_STRING_OR_BREAK = re.compile(r'"(?:[^"\\]|\\.)*+"|[\r\n]\s*', re.DOTALL)
_CONTROL = re.compile(r"[\x00-\x1f]")

_Key = tuple[str, int]
"""A column's name, and how many columns before it have the same."""


class Layout:
    """The columns of a whole file, whose sheets or JSON records may each have their own."""

    def __init__(self, records: Iterable[Record]) -> None:
        self.count, self.keys, self._taken = 0, dict[_Key, None](), set[str]()
        for record in records:
            self.count += 1
            if isinstance(record.whole, WholeRow):
                self.keys.update(dict.fromkeys(_list_keys(record.whole)))
            elif record.whole and isinstance(members := parse_json(record.whole), dict):
                self._taken.update(name for name in members if name.startswith(OWN_COLUMNS))
        self._taken.update(normalize_name(name) for name, _ in self.keys)

    def choose_names(self, own: Sequence[str]) -> list[str]:
        """`own`, with the first number after each at which none is a name in the file."""
        names, number = list(own), 1
        while self._taken.intersection(map(normalize_name, names)):
            number += 1
            names = [f"{name}_{number}" for name in own]
        return names


def _list_keys(row: WholeRow) -> list[_Key]:
    return _number_names((*row.names, *[""] * (len(row.cells) - len(row.names))))


@functools.lru_cache(maxsize=16)
def _number_names(names: tuple[str, ...]) -> list[_Key]:
    seen, keys = Counter[str](), []
    for name in names:
        keys.append((name, seen[name]))
        seen[name] += 1
    return keys


def escape_formula(cell: str) -> str:
    """Put an apostrophe before what a spreadsheet would run as a formula, but not a number."""
    return _SEMICOLON.join(
        f"'{part}" if _FORMULA.match(part) and not _is_amount(part) else part
        for part in cell.split(_SEMICOLON)
    )


def _is_amount(text: str) -> bool:
    """Whether a text is a number with a sign, which may have a currency or a short unit."""
    return bool(_NUMBER.fullmatch("".join(c for c in text if unicodedata.category(c) != "Sc")))


class CsvWriter:
    def __init__(self, file: TextIO, layout: Layout, names: Sequence[str]) -> None:
        self._keys, self._writer = list(layout.keys), csv.writer(file)
        file.write("\ufeff")  # Without it, Excel assumes the system's code page.
        self._writer.writerow(map(escape_formula, [*(name for name, _ in self._keys), *names]))

    def write(self, record: Record, added: Sequence[object]) -> None:
        row, cells = record.whole, dict[_Key, object]()
        if isinstance(row, WholeRow):
            cells = dict(zip(_list_keys(row), row.cells, strict=False))
        texts = [
            *(_format_cell(cells.get(key)) for key in self._keys),
            *map(format_prediction, added),
        ]
        self._writer.writerow(map(escape_formula, texts))


def _format_cell(value: object) -> str:
    if isinstance(value, list | dict):
        return _dump(value)
    return "" if (text := stringify(value)) is None else str(text)


def format_prediction(value: object) -> str:
    """Several labels or probabilities are separated as the recipe reads them; entities are JSON."""
    if isinstance(value, tuple):
        return "; ".join(map(format_prediction, value))
    return f"{value:.4f}" if isinstance(value, float) else _format_cell(value)


class JsonWriter:
    """Adds members to each record's own text, so that its keys and numbers keep their spelling."""

    def __init__(self, file: TextIO, names: Sequence[str]) -> None:
        self._file, self._names = file, names

    def write(self, record: Record, added: Sequence[object]) -> None:
        if isinstance(record.whole, str):
            text = _STRING_OR_BREAK.sub(_keep_on_line, record.whole.lstrip("\ufeff"))
        else:  # a CoNLL sentence, a text file, or a line that is not a JSON object
            text = _dump(record.values if isinstance(record.values, Mapping) else {})
        start = text.removesuffix("}").rstrip()
        own = _dump(dict(zip(self._names, added, strict=True))).removeprefix("{")
        self._file.write(f"{start}{'' if start == '{' else ', '}{own}\n")


def _keep_on_line(found: re.Match[str]) -> str:
    if not found[0].startswith('"'):
        return " "
    return _CONTROL.sub(lambda control: json.dumps(control[0])[1:-1], found[0])


def _dump(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, default=str)
