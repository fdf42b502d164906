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
from fedtrain.recipes import catalog
from fedtrain.recipes.data import DataOptions, files, remedies
from fedtrain.recipes.data.columns import normalize_name
from fedtrain.recipes.data.compression import open_bytes
from fedtrain.recipes.data.decoding import BLOCK
from fedtrain.recipes.data.formats import Layout, get_format
from fedtrain.recipes.data.reader import Reader
from fedtrain.recipes.splitting.readers import ColumnMissingError, ContentReader

_MAX_FILES = 20


def inspect(
    *,
    recipe: str,
    folder: str,
    patterns: Sequence[str],
    columns: Sequence[tuple[str, str]],
    labels: Sequence[str],
    encoding: str | None,
    has_images: bool = False,
    templates: dict[str, str] | None = None,
) -> dict[str, object]:
    """Read the start of the first files as the recipe would, with a role and name in `columns`.

    Returns:
        Those that apply of: the `files`; the patterns that are `unmatched`; the `columns` of the
        first file, and whether it `is_table`; the `mistake` of a file that lacks a column, and the
        column's `role`; the `problem` that has ended the reading.
    """
    found: dict[str, object] = {}
    columns = [(role, name) for role, name in columns if role != DOCUMENT_ROLE]
    try:
        kind, more = catalog.find_reader(recipe), {"images": True} if has_images else {}
        settings = kind.settings_class.create(
            columns=columns, templates=templates or {}, encoding=encoding, **more
        )
        own = catalog.choose_reader(settings)(
            DataOptions.from_settings(settings, for_owner=True), settings
        )
        matches = {one: _match(Path(folder), one, own, patterns) for one in patterns}
        names = list(dict.fromkeys(itertools.chain(*matches.values())))
        found |= {"files": names, "unmatched": [one for one in matches if not matches[one]]}
        reader = ContentReader(own)
        if "labels" in settings.info.settings:
            reader = reader.with_labels(labels, multi_label=False)
        for name in names[:_MAX_FILES]:
            found = _read_header(reader, Path(folder, name), columns) | found
    except (FedtrainError, OSError) as error:
        found["problem"] = str(error)
    return found


def _match(
    folder: Path, pattern: str, reader: Reader[Any, Any], others: Sequence[str]
) -> list[str]:
    try:
        return files.find_files(
            folder,
            [pattern],
            "the files",
            reader.layouts,
            skips_images=bool(reader.image_roles),
            others=others,
        )
    except FedtrainError as error:
        if error.reason != "NoDataFiles":
            raise
        return []


def _read_header(
    reader: ContentReader, path: Path, columns: Sequence[tuple[str, str]]
) -> dict[str, object]:
    found: dict[str, object] = {"is_table": get_format(path).is_table}
    try:
        records = reader.list_records(path, [])
        names = next((record.names for record in records if record.names), ())
    except ColumnMissingError as error:
        names, present = error.names, set(map(normalize_name, error.names))
        absent = (role for role, name in columns if normalize_name(name) not in present)
        found |= {"mistake": str(error), "role": next(absent, "")}
    if get_format(path).layout is Layout.JSON and (keys := _list_flat_keys(path)):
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
    with installation.guard("this file"), remedies.for_command("form"):
        json.dump(inspect(**json.load(sys.stdin)), sys.stdout)
