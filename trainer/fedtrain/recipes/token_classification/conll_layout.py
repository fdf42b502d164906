"""Finds out from the top of a file whether it has one token in each line, and in which columns."""

import csv
import itertools
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from fedtrain.contract import RECIPES
from fedtrain.recipes.data.columns import Columns, normalize_name
from fedtrain.recipes.data.record_types import MAX_RECORD_CHARACTERS

OTHER_NAMES = RECIPES["TokenClassification"].other_names
SENTENCE_NAMES = ("sentence", "sentence id", "sentence #", "sent id")
MAX_TITLE_LINES = 50
QUOTED = re.compile(r'"((?:[^"]|"")+)"')


@dataclass(frozen=True, slots=True, kw_only=True)
class Header:
    """The line that names the columns, and the position of each that is used."""

    line: int
    names: Sequence[str]
    separator: str | None
    token: int
    tag: int
    patient: int | None
    sentence: int | None


def split_line(line: str, separator: str | None = None) -> list[str]:
    """Split at `separator` as in CSV, or else at tabs, or at spaces if there are no tabs."""
    if separator and line.count('"') % 2 == 0:
        csv.field_size_limit(2**31 - 1)  # The reader of sentences has its own limit.
        cells = next(csv.reader([line], delimiter=separator), [])
    elif separator:
        cells = line.split(separator)
    elif "\t" in line.rstrip():
        # A lone quote is a token, but a spreadsheet saves it in quotes.
        quoted = ((cell, QUOTED.fullmatch(cell)) for cell in line.split("\t"))
        cells = [match[1].replace('""', '"') if match else cell for cell, match in quoted]
    elif line.startswith("\t"):
        cells = ["", line]
    else:
        cells = [cell for cell in line.split(" ") if cell]
    cells = [cell.strip() for cell in cells]
    while cells and not cells[-1]:
        cells.pop()
    return cells


def find_layout(
    lines: Iterable[str], columns: Columns, is_tag: Callable[[str], bool]
) -> Header | bool:
    """Return the header of a CoNLL file, True for one without a header, or False for a table.

    The search ends at the first line with a tag, so no later record has a say.
    """
    for number, line in enumerate(itertools.islice(lines, MAX_TITLE_LINES), 1):
        if len(line) > MAX_RECORD_CHARACTERS:
            break
        for separator in (None, ",", ";", "|"):
            cells = split_line(line, separator)
            roles = columns.match(cells) or {}
            # A table's cells may have line breaks, which only the reader of tables knows.
            if "text" in roles or (separator and roles.get("tokens") == "tokens"):
                return False
            if header := _read_header(number, cells, separator, columns):
                return header
        if not line.startswith("#") and any(map(is_tag, split_line(line)[1:])):
            break
    return True


def _read_header(
    line: int, cells: Sequence[str], separator: str | None, columns: Columns
) -> Header | None:
    names = [normalize_name(cell.lstrip("#")) for cell in cells]
    if names[:1] == [""] and cells[0]:  # as in "# token tag"
        names = names[1:]

    def find(*wanted: str) -> int | None:
        return next((names.index(n) for n in map(normalize_name, wanted) if n in names), None)

    def find_role(role: str) -> int | None:
        chosen = columns.name(role)
        return find(role, *OTHER_NAMES[role]) if chosen == role else find(chosen)

    token, tag = find_role("tokens"), find_role("tags")
    if token is None or tag is None:
        return None
    return Header(
        line=line,
        names=cells,
        separator=separator,
        token=token,
        tag=tag,
        patient=find(columns.name("patient")),
        sentence=find(*SENTENCE_NAMES),
    )
