"""Finds out which name of a repeated flag, such as --text, each file has."""

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from fedtrain.contract.splitting import EarlierSplit, SplitRequest
from fedtrain.errors import DataError
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.formats import get_format
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.splitting import layouts
from fedtrain.recipes.splitting.discovery import SAMPLE, SplitError
from fedtrain.recipes.splitting.layouts import LayoutOptions


def match_columns(request: SplitRequest, options: LayoutOptions) -> LayoutOptions:
    """The options with the first file's names, and what each file has in their place.

    Raises SplitError if a file has several of a flag's names, or if no file is read with one.
    """
    columns = dict(options.columns)
    own_names: dict[Path, dict[str, str]] = {}
    inherited = request.earlier.column_choices if request.earlier else {}
    for role in inherited | request.column_choices:
        chosen = _choose_names(request, options, role, request.column_choices.get(role, []))
        columns[role] = inherited[role][0] if role in inherited else chosen[request.files[0]]
        for file, name in chosen.items():
            own_names.setdefault(Path(file), {})[columns[role]] = name
    return replace(options, columns=columns, own_names=own_names)


def _choose_names(
    request: SplitRequest, options: LayoutOptions, role: str, names: Sequence[str]
) -> Mapping[str, str]:
    """The name for each file. If one has none of them, its reader will say what it has."""
    flag = "--person" if role == "patient" else f"--{role}"
    has_one_each = len(names) == len(request.files)
    in_order = dict(zip(request.files, names, strict=True)) if has_one_each else {}
    distinct = list(dict.fromkeys(names))
    chosen: dict[str, str] = {}
    are_found = True
    for file in (*request.files, *request.test_files):
        present = [name for name in distinct if _has_column(Path(file), options, name)]
        if not present and request.earlier is not None:
            present = _find_earlier_names(Path(file), options, request.earlier, role)
        expected = in_order.get(file) or chosen.get(request.test_owners.get(file, ""))
        if not present:
            are_found = False
            chosen[file] = expected or (names[0] if names else options.columns[role])
        elif expected in present:
            chosen[file] = expected
        elif len(present) == 1:
            chosen[file] = present[0]
        else:
            raise SplitError(
                f"{flag}: {file} has both {present[0]!r} and {present[1]!r}; give {flag} once for "
                "each file, in their order, or rename the column that you don't mean"
            )
    if are_found and (unused := [name for name in distinct if name not in chosen.values()]):
        raise SplitError(
            f"{flag}: no file would be read with {unused[0]!r}; remove it, or give {flag} once "
            "for each file, in their order"
        )
    return chosen


def _find_earlier_names(
    path: Path, options: LayoutOptions, earlier: EarlierSplit, role: str
) -> list[str]:
    """The file's columns that a member had in the earlier project, or else the usual one."""
    for names in (earlier.column_choices.get(role, ()), [role]):
        if present := [name for name in names if _has_column(path, options, name)]:
            return present
    return []


def _has_column(path: Path, options: LayoutOptions, name: str) -> bool:
    records = layouts.read_plainly(path, options, Columns({"any": name}, [(("any",), ())]))
    try:
        first = list(itertools.islice(records, SAMPLE))
    except DataError:
        return False  # If the file is damaged instead, the recipe's reader reports that.
    if not first:
        return get_format(path).is_table  # It has a header, but no rows.
    return any(not isinstance(record.values, UnusableRecord) for record in first)
