"""Writes records as their file has them, with the predictions in further columns."""

import contextlib
import csv
import functools
import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TextIO

from fedtrain.common import atomic, file_status
from fedtrain.log import log
from fedtrain.recipes.data.columns import normalize_name
from fedtrain.recipes.data.json_files import list_members
from fedtrain.recipes.data.parquet_excel import stringify
from fedtrain.recipes.data.record_types import Record, WholeRow
from fedtrain.recipes.prediction import workbook

# A spreadsheet that expects another separator ignores the quotes, so a cell may start after any.
_FORMULA_START = re.compile(
    r'(?<![^;\t\r\n])(?=(?:[^\S\t\r\n]|")*+(?:([-+\uff0b\uff0d])|[=@\uff1d\uff20]))'
)
# A name before a parenthesis, a program as in cmd|..., or another file as in 'a'!A1 or 'a'#A1
_BEFORE_LAST_CALL = re.compile(r".*(?=[^\W\d][\W\d]*[(\uff08]|[|\uff5c]|![\w$']|'#)", re.DOTALL)
# A quote or bracket that may still be open at the end of a cell, or that the CSV's own quote opens
_LEFT_OPEN = re.compile(r"""(?<![\w.)])["'\[{]|[-+*/^&=<>(:~]\s*\Z""")
_DECIMALS = re.compile(r"\d*+(?:[eE][-+]?\d++)?+(?![\w,])")
_STRING_OR_BREAK = re.compile(r'"(?:[^"\\]|\\.)*+"|[\r\n]\s*', re.DOTALL)
_CONTROL = re.compile(r"[\x00-\x1f]")
_MOVES_CURSOR = re.compile(r"\r(?!\n)|[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]")

_Key = tuple[str, int]
"""A column's name, and how many columns before it have the same."""

type Write = Callable[[Record, Sequence[object]], None]
"""Writes a record, and the values of the added columns."""


class Layout:
    """The columns of a whole file, whose sheets or JSON records may each have their own."""

    def __init__(self, records: Iterable[Record]) -> None:
        self.count, self.keys = 0, dict[_Key, None]()
        self.is_table = False
        for record in records:
            self.count += 1
            self.is_table |= isinstance(record.whole, WholeRow)
            self.keys.update(dict.fromkeys(_read_cells(record)))
        self._taken = {normalize_name(name) for name, _ in self.keys}

    def list_cells(self, record: Record) -> list[str]:
        cells = _read_cells(record)
        return [_format_cell(cells.get(key)) for key in self.keys]

    def name_members(self) -> dict[_Key, str]:
        """A key of its own for each column, because a JSON object cannot repeat one."""
        names, taken = {}, {name for name, _ in self.keys}
        for name, repeats in self.keys:
            own, number = name, 1
            while repeats and own in taken:
                number += 1
                own = f"{name}_{number}"
            taken.add(own)
            names[name, repeats] = own
        return names

    def choose_names(self, own: Sequence[str]) -> list[str]:
        """`own`, with the first number after each at which none is a name in the file."""
        names, number = list(own), 1
        while self._taken.intersection(map(normalize_name, names)):
            number += 1
            names = [f"{name}_{number}" for name in own]
        return names


def _read_cells(record: Record) -> dict[_Key, object]:
    row = record.whole
    if isinstance(row, WholeRow):
        keys = _number_names((*row.names, *[""] * (len(row.cells) - len(row.names))))
        return dict.fromkeys(keys) | dict(zip(keys, row.cells, strict=False))
    members = record.values if isinstance(record.values, Mapping) else {}
    if row is not None:  # Lists and objects keep their spelling, as numbers do.
        members = {
            key: text if isinstance(value, list | dict) else value
            for key, value, text in list_members(row)
        }
    return {(name, 0): value for name, value in members.items()}


@functools.lru_cache(maxsize=16)
def _number_names(names: tuple[str, ...]) -> list[_Key]:
    seen, keys = Counter[str](), []
    for name in names:
        keys.append((name, seen[name]))
        seen[name] += 1
    return keys


@contextlib.contextmanager
def open_output(
    out: TextIO | Path, layout: Layout, names: Sequence[str], *, has_mark: bool
) -> Iterator[Write]:
    """A file gets the format of its extension, and appears only if the block succeeds.

    Args:
        names: Those of the added columns.
        has_mark: Whether a CSV begins with a byte order mark, without which Excel assumes the
            system's code page.
    """
    header = [*(name for name, _ in layout.keys), *names]
    with contextlib.ExitStack() as stack:
        if isinstance(out, Path):
            suffix, staged = out.suffix.lower(), stack.enter_context(_stage(out))
            if suffix == ".xlsx":
                append = stack.enter_context(workbook.open_sheet(staged))
                append(header)
                yield lambda record, added: append(
                    [*layout.list_cells(record), *map(_keep_number, added)]
                )
                return
            file: TextIO = stack.enter_context(
                staged.open("w", encoding="utf-8", errors="backslashreplace", newline="")
            )
        else:
            suffix, file = ".csv" if layout.is_table else ".jsonl", out
        if suffix == ".jsonl":
            yield JsonWriter(file, layout, names).write
            return
        file.write("\ufeff" if has_mark else "")
        writer = CsvWriter(file, layout, header)
        yield writer.write
    if writer.escaped:
        log(
            f"cells that got an apostrophe, so that a spreadsheet cannot run them: "
            f"{writer.escaped:,}; for exact cells, use --out with a .xlsx or .jsonl file"
        )


@contextlib.contextmanager
def _stage(path: Path) -> Iterator[Path]:
    path = path.resolve()
    mode = path.stat().st_mode & 0o777 if file_status.exists(path) else 0o666
    with atomic.stage_file(path, "", mode=mode) as staged:
        yield staged
        atomic.rename_over(staged, path)


def escape_formula(cell: str, *, runs_on: bool = False) -> str:
    """Put an apostrophe before = and @, and before a + or - that a call follows in the cell, or
    after it if it `runs_on`."""
    before_call = _BEFORE_LAST_CALL.match(cell)
    last_call = before_call.end() if before_call else -1
    if runs_on:
        last_call = len(cell)
    return _FORMULA_START.sub(lambda at: "" if at[1] and at.start() > last_call else "'", cell)


def _runs_on_to_call(cells: Sequence[str], at: int) -> bool:
    """Whether a formula may begin in this cell and reach a call in a later one.

    Where semicolons separate cells, a comma can be part of a string or a number, as in -1,2+cmd|x.
    """
    cell = cells[at]
    if not _FORMULA_START.search(cell, min(at, 1)):  # There, no cell begins after a comma.
        return False
    rest = ",".join(cells[at + 1 :])
    is_decimal = cell[-1].isdigit() and _DECIMALS.match(rest)
    return bool((is_decimal or _LEFT_OPEN.search(cell)) and _BEFORE_LAST_CALL.match(rest))


class CsvWriter:
    def __init__(self, file: TextIO, layout: Layout, header: Sequence[str]) -> None:
        self._layout, self._writer = layout, csv.writer(file)
        self._is_terminal = file.isatty()
        self.escaped = 0
        self._write_row(header)

    def write(self, record: Record, added: Sequence[object]) -> None:
        self._write_row([*self._layout.list_cells(record), *map(format_prediction, added)])

    def _write_row(self, cells: Sequence[str]) -> None:
        safe = [
            escape_formula(cell, runs_on=_runs_on_to_call(cells, at))
            for at, cell in enumerate(cells)
        ]
        self.escaped += sum(new != old for new, old in zip(safe, cells, strict=True))
        if self._is_terminal:
            safe = [_MOVES_CURSOR.sub(lambda found: ascii(found[0])[1:-1], cell) for cell in safe]
        self._writer.writerow(safe)


def _keep_number(value: object) -> object:
    """A probability stays a number, so that a spreadsheet can sort and filter by it."""
    return value if isinstance(value, float) else format_prediction(value)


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

    def __init__(self, file: TextIO, layout: Layout, names: Sequence[str]) -> None:
        self._file, self._names = file, names
        self._members = layout.name_members()

    def write(self, record: Record, added: Sequence[object]) -> None:
        if isinstance(record.whole, str):
            text = _STRING_OR_BREAK.sub(_keep_on_line, record.whole.lstrip("\ufeff"))
        else:  # a row, a CoNLL sentence, a text file, or a line that is not a JSON object
            text = _dump({self._members[key]: cell for key, cell in _read_cells(record).items()})
        start = text.removesuffix("}").rstrip()
        own = _dump(dict(zip(self._names, added, strict=True))).removeprefix("{")
        self._file.write(f"{start}{'' if start == '{' else ', '}{own}\n")


def _keep_on_line(found: re.Match[str]) -> str:
    if not found[0].startswith('"'):
        return " "
    return _CONTROL.sub(lambda control: json.dumps(control[0])[1:-1], found[0])


def _dump(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, default=lambda other: str(stringify(other)))
