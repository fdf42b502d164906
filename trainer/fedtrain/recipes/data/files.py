"""Finds the files that patterns name, and reads each in the format of its extension."""

import os
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path, PurePath, PurePosixPath

from fedtrain.contract import TEXT_ENCODINGS
from fedtrain.errors import DataError
from fedtrain.recipes.data import csv_files, json_files, parquet_excel
from fedtrain.recipes.data.code_pages import CODE_PAGES
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.compression import COMPRESSIONS, get_format, is_compressed
from fedtrain.recipes.data.decoding import (
    BY_VALUE,
    choose_encoding,
    describe_foreign,
    open_text,
)
from fedtrain.recipes.data.record_types import (
    DamagedRecord,
    Location,
    Record,
    too_large_error,
    try_record,
    unreadable_error,
)

JSON = (".jsonl", ".ndjson", ".json")
DELIMITED = (".csv", ".tsv")
TEXT = (".txt", ".md")
_BINARY = {".parquet": ("pyarrow",), ".xlsx": ("openpyxl",)}
LIBRARIES = _BINARY | COMPRESSIONS
"""The formats that the standard library cannot read, and the modules that they need."""
EXTENSIONS = (*JSON, *DELIMITED, *_BINARY, *TEXT)
IGNORED_NAMES = {"thumbs.db", "desktop.ini", "_success", "__macosx", "lost+found"}


def find_files(
    folder: Path, patterns: Iterable[str], field: str, extensions: Iterable[str] = ()
) -> list[str]:
    """Return the sorted names, relative to `folder`, of the files that `patterns` match.

    A folder stands for all files below it. `field` names the patterns in errors, and
    `extensions` are allowed besides `EXTENSIONS`.
    """
    names: set[str] = set()
    for pattern in patterns:
        pure = PurePosixPath(pattern)
        if pure.is_absolute() or ".." in pure.parts or any("**" in p != "**" for p in pure.parts):
            raise DataError(
                "NoDataFiles",
                f"{field}: {pattern} is not a pattern within the data folder, such as **/*.csv",
            )
        matched = folder.glob(pattern) if pure.parts else [folder]
        found = {
            path.relative_to(folder).as_posix()
            for match in matched
            if not any(
                _is_ignored(p) for p in match.relative_to(folder).parts if p not in pure.parts
            )
            for path in _walk(match)
        }
        if not found:
            remedy = "every pattern must match at every participant; train.* matches any format"
            cause = f"{field}: no file in {folder} matches {pattern}"
            raise DataError("NoDataFiles", f"{cause} ({remedy})")
        names |= found
    known = [*EXTENSIONS, *extensions]
    for name in sorted(names):
        if name.lower().endswith(".ann"):
            cause = "brat's format is not read; convert it to JSON Lines with text and spans"
            raise unreadable_error(Location(name), cause)
        if problem := check_format(PurePosixPath(name), known):
            raise unreadable_error(Location(name), f"{problem}; narrow {field}")
    return sorted(names)


def check_format(path: PurePath, known: Sequence[str]) -> str | None:
    """Why a file's extension is none of the `known` ones, or None if it is one."""
    if get_format(path) in (".zip", ".tar", ".tgz"):
        return "the format is an archive; unpack it, or compress each file with gzip or zstd"
    if not is_compressed(path):
        is_known = path.suffix.lower() in known
        return None if is_known else f"the format is not one of {', '.join(known)}"
    texts = [extension for extension in known if extension not in _BINARY]
    if get_format(path) in texts:
        return None
    return f"a compressed file needs one of {', '.join(texts)} before {path.suffix}"


def _is_ignored(name: str) -> bool:
    """Tell hidden files, Office's lock files and what systems leave in folders from data."""
    return name.startswith((".", "~$")) or name.lower() in IGNORED_NAMES


def _walk(path: Path) -> Iterator[Path]:
    if not path.is_dir():
        yield path
        return
    for name in os.listdir(path):
        if not _is_ignored(name):
            yield from _walk(path / name)


def read_file(
    folder: Path,
    name: str,
    columns: Columns,
    notes: list[str],
    *,
    private: bool,
    encoding: str | None = None,
    began_before_0_4: bool = False,
    began_before_0_6: bool = False,
) -> Iterator[Record]:
    """Yield the records of a file, and add to `notes` what the log should say about it.

    The last four arguments are those of `DataOptions`.
    """
    path, location = folder / name, Location(name)
    extension = get_format(path)
    if extension == ".parquet":
        yield from parquet_excel.read_parquet(path, columns, location)
        return
    if extension == ".xlsx":
        yield from parquet_excel.read_workbook(path, columns, location, notes, private=private)
        return
    try:
        codec = choose_encoding(
            path,
            location,
            notes,
            private=private,
            stated=encoding,
            began_before_0_4=began_before_0_4,
        )
    except DataError:
        if not private or extension not in TEXT:
            raise
        yield Record(location, DamagedRecord("the file is not text"))  # one person's document
        return
    # A Markdown document may begin with a table, but is never one itself.
    may_be_table = extension != ".md" or began_before_0_6
    records = _read_text_file(
        path, codec, columns, location, notes, private=private, may_be_table=may_be_table
    )
    try:
        yield from _decode_values(records, notes) if codec == BY_VALUE else records
    except UnicodeError:
        raise unreadable_error(
            location, f"the file is not valid {codec}; save it as UTF-8"
        ) from None
    except DataError as error:
        if error.reason == "ColumnMissing" and extension not in JSON and may_be_table:
            _check_header_encoding(path, codec, columns, location, private=private)
        raise


def _check_header_encoding(
    path: Path, codec: str, columns: Columns, location: Location, *, private: bool
) -> None:
    """Raise if a table has its header in another encoding than `codec`."""
    if csv_files.find_dialect(path, codec, columns, private=private):
        return
    for name in reversed(CODE_PAGES):
        if found := csv_files.find_dialect(path, TEXT_ENCODINGS[name], columns, private=private):
            _, (line, _) = found
            raise unreadable_error(location.at(line), describe_foreign(name))


def _read_text_file(
    path: Path,
    encoding: str,
    columns: Columns,
    location: Location,
    notes: list[str],
    *,
    private: bool,
    may_be_table: bool,
) -> Iterator[Record]:
    extension = get_format(path)
    if extension in JSON:
        yield from json_files.read_json(path, encoding, columns, location, private=private)
    elif extension in DELIMITED:
        yield from csv_files.read_csv(path, encoding, columns, location, notes, private=private)
    elif may_be_table and _is_table(path, encoding, columns, private=private):
        if columns.match(["text"]) is not None:  # It could also be a document.
            notes.append(f"{location} is read as a table, because its first line names columns")
        yield from csv_files.read_csv(path, encoding, columns, location, notes, private=private)
    elif columns.match(["text"]) is None:
        raise columns.missing_error(location)
    else:
        with open_text(path, encoding, private=private) as file:
            text = file.read(columns.max_characters + 1)
        if len(text) > columns.max_characters:
            hint = "split the file, which is one record"
            yield Record(location, too_large_error(hint, columns.max_characters))
        else:
            yield Record(location, {"text": text})


def _decode_values(records: Iterable[Record], notes: list[str]) -> Iterator[Record]:
    is_noted = False
    for record in records:
        values = try_record(json_files.decode_record, record.values)
        if not is_noted and isinstance(values, dict) and values != record.values:
            notes.append(f"{record.location} and other values like it are read as Windows-1252")
            is_noted = True
        yield Record(record.location, values, record.names)


def _is_table(path: Path, encoding: str, columns: Columns, *, private: bool) -> bool:
    """Recognise a table that was saved as .txt, as Excel does for "Unicode Text"."""
    dialect = csv_files.find_dialect(path, encoding, columns, private=private)
    if dialect is None:
        return False
    _, (line, names) = dialect
    return columns.match(["text"]) is None or (line == 1 and len(names) > 1)
