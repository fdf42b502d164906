"""`python -m fedtrain.recipes.splitting.headers`: tells an owner's page which columns files have.

Standard input has the arguments of `inspect` as JSON, and standard output gets its result.
"""

import io
import itertools
import json
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from fedtrain.common import installation
from fedtrain.contract import DOCUMENT_ROLE
from fedtrain.errors import FedtrainError
from fedtrain.recipes.data import DataOptions, files
from fedtrain.recipes.data.columns import normalize_name
from fedtrain.recipes.data.compression import get_format, open_bytes
from fedtrain.recipes.data.decoding import BLOCK
from fedtrain.recipes.sft.encoder import ExampleEncoder
from fedtrain.recipes.splitting import readers
from fedtrain.recipes.token_classification import conll

_MAX_FILES = 20
_TABLES = (*files.DELIMITED, ".parquet", ".xlsx")


class _AnyExampleReader(readers.GenerationReader):
    def _prepare(self) -> tuple[Any, Any]:
        return ExampleEncoder.shapes, super()._prepare()[1]


_READERS: dict[str, type[readers.Reader]] = {
    "SFT": _AnyExampleReader,
    "TextClassification": readers.ClassificationReader,
    "TokenClassification": readers.TaggingReader,
}


def inspect(
    *,
    recipe: str,
    folder: str,
    patterns: Sequence[str],
    columns: Sequence[tuple[str, str]],
    labels: Sequence[str],
    encoding: str | None,
    maps_labels: bool,
) -> dict[str, object]:
    """Read the start of the first files as the recipe would, with a role and name in `columns`.

    Returns:
        Those that apply of: the `files`; the patterns that are `unmatched`; the `columns` of the
        first file, and whether it `is_table`; the `mistake` of a file that lacks a column, and the
        column's `role`; whether a classifier `has_no_records`, unless it `maps_labels`;
        the `problem` that has ended the reading.
    """
    found: dict[str, object] = {}
    columns = [(role, name) for role, name in columns if role != DOCUMENT_ROLE]
    try:
        matches = {pattern: _match(Path(folder), pattern) for pattern in patterns}
        names = list(dict.fromkeys(itertools.chain(*matches.values())))
        found |= {"files": names, "unmatched": [one for one in matches if not matches[one]]}
        options = DataOptions(
            files=(),
            columns={role: name for role, name in columns if role != "context"},
            context=tuple(name for role, name in columns if role == "context"),
            for_owner=True,
            encoding=encoding,
        )
        reader = _READERS[recipe](options, labels)
        for name in names[:_MAX_FILES]:
            found = _read_header(reader, Path(folder, name), columns) | found
        if recipe == "TextClassification" and names and not maps_labels and "mistake" not in found:
            found["has_no_records"] = not any(_has_record(reader, Path(folder, n)) for n in names)
    except (FedtrainError, OSError) as error:
        found["problem"] = str(error)
    return found


def _match(folder: Path, pattern: str) -> list[str]:
    try:
        return files.find_files(folder, [pattern], "the files", conll.EXTENSIONS)
    except FedtrainError as error:
        if error.reason != "NoDataFiles":
            raise
        return []


def _has_record(reader: readers.Reader, path: Path) -> bool:
    """Whether any record is usable, with one label or with several."""
    both = reader, reader.with_labels(reader.labels, multi_label=True)
    read = (one.try_read(record) for one in both for record in one.list_records(path, []))
    return any(isinstance(content, readers.Content) for content in read)


def _read_header(
    reader: readers.Reader, path: Path, columns: Sequence[tuple[str, str]]
) -> dict[str, object]:
    found: dict[str, object] = {"is_table": get_format(path) in _TABLES}
    try:
        records = reader.list_records(path, [])
        names = next((record.names for record in records if record.names), ())
    except readers.ColumnMissingError as error:
        names, present = error.names, set(map(normalize_name, error.names))
        absent = (role for role, name in columns if normalize_name(name) not in present)
        found |= {"mistake": str(error), "role": next(absent, "")}
    if get_format(path) in files.JSON and (keys := _list_flat_keys(path)):
        names, found["is_table"] = keys, True
    return found | {"columns": [name.strip() for name in names if name.strip()]}


def _list_flat_keys(path: Path) -> list[str]:
    """The keys at the start of JSON Lines as the file spells them, unless objects are nested."""
    try:
        with io.TextIOWrapper(open_bytes(path), "utf-8-sig") as file:
            lines = file.read(BLOCK).split("\n")
            whole = lines[:-1] if file.read(1) else lines
        records = [json.loads(line) for line in whole if line.strip()]
    except ValueError:  # another layout or encoding, for which the reader's names serve
        return []
    if all(isinstance(one, dict) and dict not in map(type, one.values()) for one in records):
        return list(dict.fromkeys(itertools.chain(*records)))
    return []


if __name__ == "__main__":
    with installation.guard("this file"):
        json.dump(inspect(**json.load(sys.stdin)), sys.stdout)
