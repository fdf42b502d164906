"""Lists the files that `fedtrain init` reads, and names the participant of each."""

import os
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from fedtrain.contract.splitting import MAX_PARTICIPANTS, SplitRequest
from fedtrain.recipes.data.compression import strip_compression
from fedtrain.recipes.data.files import is_ignored
from fedtrain.recipes.data.formats import Layout, check_format, get_format
from fedtrain.recipes.data.remedies import mark_warning
from fedtrain.recipes.splitting.discovery import SplitError

_MOST_SHOWN = 10
_TEST_NAME = re.compile(r"(?i)(?<![a-z])(test|dev|valid|validation)(set)?(?![a-z])")


def list_files(request: SplitRequest, notes: list[str]) -> SplitRequest:
    """The request with the files of each folder in its place. Raises SplitError."""
    tests = {Path(name).resolve() for name in request.test_files}
    paths: list[Path] = []
    for given in map(Path, request.files):
        paths += _list_folder(given, tests, notes) if given.is_dir() else [given]
    [(commonest, count)] = Counter(path.resolve() for path in paths).most_common(1)
    if count > 1:
        raise SplitError(f"{commonest} is given {count} times; name each file once")
    request = replace(request, files=list(map(str, paths)))
    if request.splits_by_file and len(paths) > MAX_PARTICIPANTS:
        raise SplitError(
            f"{len(paths):,} files would make more than {MAX_PARTICIPANTS} participants; name "
            "fewer, or deal their records out with --participants"
        )
    for path in paths:
        if len(paths) > 1 and _TEST_NAME.search(path.name):
            notes.append(mark_warning(f"{path} is trained on; to test on it, name it with --test"))
    if request.splits_by_file and tests:
        notes.append("The records of --test are dealt out to all participants.")
    return request


def name_files(files: Sequence[str]) -> list[str]:
    """Each file's name without extensions, or that of its folder if others have the same name."""
    paths = [Path(os.path.abspath(name)) for name in files]
    stems = [strip_compression(path).stem for path in paths]
    pairs = zip(paths, stems, strict=True)
    return [stem if stems.count(stem) == 1 else path.parent.name for path, stem in pairs]


def _list_folder(folder: Path, tests: set[Path], notes: list[str]) -> list[Path]:
    visible = [path for path in sorted(folder.iterdir()) if not is_ignored(path.name)]
    entries = [path for path in visible if path.resolve() not in tests]
    known = [path for path in entries if path.is_file() and not check_format(path, tuple(Layout))]
    # Beside tables, a text file is most likely a README or a license.
    chosen = [path for path in known if get_format(path).layout is not Layout.DOCUMENT] or known
    if not chosen:
        raise SplitError(
            f"{folder} is a folder with no table, JSON or CoNLL file directly in it; name the "
            f"files, as in {folder}/*/notes.csv"
        )
    if others := sorted(path.name for path in set(entries) - set(chosen)):
        shown = ", ".join(others[:_MOST_SHOWN])
        if len(others) > _MOST_SHOWN:
            shown += f" and {len(others) - _MOST_SHOWN:,} more"
        notes.append(f"No records are read from {shown} in {folder}; to add a file, name it.")
    return chosen
