"""Looks at a recipe's files on this machine, so that the form can offer and check their columns."""

import fnmatch
import functools
import itertools
import json
import os
import subprocess
import sys
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from fedoperator.api.consent import ConsentSpec
from fedoperator.common.file_stamps import read_stamp
from fedoperator.common.formatting import join_names, truncate
from fedoperator.runtime import data_check
from fedoperator.sites.records import new_data
from fedoperator.sites.records.consent import layout
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.recipe_command import RecipeCommand
from fedtrain.contract import DATA_ENV, RECIPE_OPTIONS, RECIPES

_PROGRAM = "fedtrain.recipes.splitting.headers"
_SECONDS = 15
_MAX_FOLDERS, _MAX_ENTRIES, _MAX_SUGGESTIONS = 200, 500, 5


@dataclass(frozen=True, slots=True, kw_only=True)
class DataFiles:
    """The result of `fedtrain.recipes.splitting.headers.inspect`, and why the records are
    `unusable`. Both may quote a record. `others` are the folder's files, if a pattern has none."""

    files: Sequence[str] = ()
    unmatched: Sequence[str] = ()
    others: Sequence[str] = ()
    columns: Sequence[str] = ()
    is_table: bool = False
    mistake: str = ""
    role: str = ""
    unusable: str = ""
    problem: str = ""


def list_patterns(command: RecipeCommand) -> list[str]:
    """Those that a data folder must match."""
    files = command.list_values("--files")
    if files and command.list_values("--hold-out"):
        return files
    return [*files, *command.list_values("--test-files")]


def describe_patterns(patterns: Sequence[str]) -> str:
    """`train.* and test.*, such as train.csv`."""
    shown = [layout.quote(truncate(pattern, 60)) for pattern in patterns]
    example = f", such as {shown[0][:-1]}csv" if shown[0].endswith(".*") else ""
    return join_names(shown, 4) + example


def inspect(consent: Consent, spec: ConsentSpec, *, is_preview: bool = False) -> DataFiles | None:
    """What a recipe would find in the owner's folder, or None without a recipe or a folder.

    A preview also checks the records if that is quick, and reads the files again only after a
    change at the top of the folder.
    """
    context, command = consent.status.known_context, RecipeCommand.parse(spec.allow)
    if command is None or spec.allow is None:
        return None
    if not (given := spec.give.env.get(DATA_ENV)):
        if DATA_ENV in spec.allow.env:
            return DataFiles(problem="the coordinator has chosen the folder")
        if not (given := context.data_folder):
            return None
    folder, command = Path(context.scripts_folder or "", given), command.with_answers(spec.give)
    if not os.access(folder, os.R_OK | os.X_OK):  # the agent may be another user
        return DataFiles(problem="this page cannot open the folder")
    encodings = command.list_values(RECIPE_OPTIONS["encoding"].name)
    request = {
        "recipe": next(name for name, info in RECIPES.items() if info is command.info),
        "folder": str(folder),
        "patterns": list_patterns(command),
        "columns": [value.partition("=")[::2] for value in command.list_values("--column")],
        "templates": command.read_templates(),
        "labels": command.read_labels(),
        "encoding": encodings[-1] if encodings else None,
        "has_images": "images" in command.roles,
    }
    stamps = tuple((path, read_stamp(path)) for path in _list_entries(folder))
    if is_preview:
        found = _preview(json.dumps(request), new_data.build_request(consent, spec, "form"), stamps)
    else:
        found = _read(json.dumps(request))
    others = [path.name for path, _ in stamps if found.unmatched and os.path.isfile(path)]
    return replace(found, others=others[:_MAX_SUGGESTIONS])


def suggest_folders(
    command: RecipeCommand, starts: Iterable[Path], own: Path, participant: str
) -> list[str]:
    """The folders below `starts` with the recipe's files, outside the agent's `own`.

    One that is named after the participant comes first, and then the nearest. One that contains
    other matches comes last, because it probably has the pooled table that they were split from.
    """
    patterns = [pattern.partition("/")[0] for pattern in list_patterns(command)]
    queue, seen, found = deque(starts), {own}, list[Path]()
    while queue and len(seen) < _MAX_FOLDERS:
        if (folder := queue.popleft()) in seen:
            continue
        seen.add(folder)
        entries = _list_entries(folder)
        names = [path.name for path in entries if path.suffix != ".py"]
        if patterns and all(fnmatch.filter(names, pattern) for pattern in patterns):
            found.append(folder)
        queue.extend(filter(os.path.isdir, entries))
    parents = {parent for folder in found for parent in folder.parents}
    found.sort(key=lambda folder: (folder.name.lower() != participant, folder in parents))
    return [str(folder) for folder in found[:_MAX_SUGGESTIONS]]


def _list_entries(folder: Path) -> list[Path]:
    try:
        with os.scandir(folder) as entries:
            first = itertools.islice(entries, _MAX_ENTRIES)
            return sorted(Path(one.path) for one in first if not one.name.startswith("."))
    except OSError:  # a folder that this user cannot list has nothing to offer
        return []


@functools.lru_cache(maxsize=64)
def _preview(request: str, check: str | None, _stamps: object) -> DataFiles:
    found = _read(request)
    if check is None or found.unmatched or found.mistake or found.problem:
        return found
    (verdict,) = data_check.run(check, seconds=_SECONDS)
    return replace(found, unusable=new_data.describe_mistake(verdict))


def _read(request: str) -> DataFiles:
    command = [sys.executable, "-P", "-m", _PROGRAM]
    try:
        ran = subprocess.run(
            command, input=request, capture_output=True, text=True, timeout=_SECONDS
        )
    except subprocess.TimeoutExpired:
        return DataFiles(problem=f"reading them takes more than {_SECONDS} seconds")
    if ran.returncode:
        return DataFiles(problem=ran.stderr.strip().rpartition("\n")[2] or "the reader was killed")
    return DataFiles(**json.loads(ran.stdout))
