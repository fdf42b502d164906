"""Lists the files that `fedtrain init` reads, and names the participant of each."""

import os
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from fedtrain.common import file_status
from fedtrain.contract.splitting import MAX_PARTICIPANTS, SplitRequest
from fedtrain.recipes.data.compression import strip_compression
from fedtrain.recipes.data.files import is_ignored
from fedtrain.recipes.data.formats import Layout, check_format, get_format
from fedtrain.recipes.data.remedies import mark_warning
from fedtrain.recipes.splitting.discovery import SplitError

_MOST_SHOWN = 10
_TEST_NAME = re.compile(r"(?i)(?<![a-z])(test|dev|valid|validation)(set)?(?![a-z])")
_SPLIT_NAME = re.compile(rf"{_TEST_NAME.pattern}|(?<![a-z])train(ing)?(set)?(?![a-z])")


def list_files(request: SplitRequest, notes: list[str]) -> SplitRequest:
    """The request with the files of each folder in its place, and with the owners of test files.

    Raises SplitError.
    """
    tests = {Path(name).resolve() for name in request.test_files}
    paths: list[Path] = []
    for given in map(Path, request.files):
        paths += _list_folder(given, tests, notes) if file_status.is_dir(given) else [given]
    [(commonest, count)] = Counter(path.resolve() for path in paths).most_common(1)
    if count > 1:
        raise SplitError(f"{commonest} is given {count} times; name each file once")
    request = _pair_test_files(replace(request, files=list(map(str, paths))), notes)
    paths = list(map(Path, request.files))
    if request.splits_by_file and len(paths) > MAX_PARTICIPANTS:
        raise SplitError(
            f"{len(paths):,} files would make more than {MAX_PARTICIPANTS} participants; name "
            "fewer, or deal their records out with --participants"
        )
    for path in paths:
        if len(paths) > 1 and _TEST_NAME.search(path.name):
            notes.append(mark_warning(f"{path} is trained on; to test on it, name it with --test"))
    shared = [name for name in request.test_files if name not in request.test_owners]
    if request.splits_by_file and shared:
        notes.append(
            f"The records of {', '.join(shared)} are dealt out to all participants. If a test file "
            f"is one member's own, name it after that member's file, as in {_name_test(paths[0])}."
        )
    return request


def _name_test(path: Path) -> str:
    return f"{_find_title(path)}-test{strip_compression(path).suffix}"


def _pair_test_files(request: SplitRequest, notes: list[str]) -> SplitRequest:
    """Files that are neither members nor their pooled baseline have only common test files."""
    if not request.splits_by_file and not request.is_pooled:
        return request
    trained = [name for name in request.files if not _TEST_NAME.search(Path(name).name)]
    unflagged = [name for name in request.files if name not in trained]
    owners = {name: own for name in unflagged if (own := _find_namesake(name, trained))}
    files = [name for name in request.files if name not in owners]
    tests = list(dict.fromkeys([*request.test_files, *owners]))
    for name in request.test_files:
        if own := _find_namesake(name, trained) or _find_neighbor(name, files):
            owners[name] = own
    notes += [f"{name} has the test records of {own}." for name, own in owners.items()]
    return replace(request, files=files, test_files=tests, test_owners=owners)


def _find_namesake(test: str, files: Sequence[str]) -> str | None:
    """The only file with the same name but for words such as train and test."""
    title = _find_title(Path(test)).casefold()
    alike = [name for name in files if _find_title(Path(name)).casefold() == title]
    return alike[0] if len(alike) == 1 else _find_neighbor(test, alike)


def _find_neighbor(test: str, files: Sequence[str]) -> str | None:
    """The only file in or below the folder of `test`."""
    folder = Path(os.path.abspath(test)).parent
    near = [name for name in files if Path(os.path.abspath(name)).is_relative_to(folder)]
    return near[0] if len(near) == 1 else None


def _find_title(path: Path) -> str:
    """`north` for north.csv, north_test.csv and north/train.csv."""
    words = re.findall(r"[^\W_]+", _SPLIT_NAME.sub("", strip_compression(path).stem))
    return "-".join(words) or Path(os.path.abspath(path)).parent.name


def name_files(files: Sequence[str]) -> list[str]:
    """Each file's name without extensions, or that of its folder if it is `train` or not unique."""
    paths = [Path(os.path.abspath(name)) for name in files]
    stems = [strip_compression(path).stem for path in paths]
    pairs = zip(paths, stems, strict=True)
    return [
        path.parent.name if stems.count(stem) > 1 or stem.lower() == "train" else stem
        for path, stem in pairs
    ]


def _list_folder(folder: Path, tests: set[Path], notes: list[str]) -> list[Path]:
    visible = [path for path in sorted(folder.iterdir()) if not is_ignored(path.name)]
    entries = [path for path in visible if path.resolve() not in tests]
    known = [
        path
        for path in entries
        if file_status.is_file(path) and not check_format(path, tuple(Layout))
    ]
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
