"""Finds the files that patterns name."""

import os
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path, PurePosixPath

from fedtrain.errors import DataError
from fedtrain.recipes.data import images
from fedtrain.recipes.data.formats import Layout, check_format, is_brat
from fedtrain.recipes.data.record_types import Location, unreadable_error

IGNORED_NAMES = {"thumbs.db", "desktop.ini", "_success", "__macosx", "lost+found"}


def find_files(
    folder: Path,
    patterns: Iterable[str],
    field: str,
    layouts: Collection[Layout],
    *,
    skips_images: bool = False,
) -> list[str]:
    """Return the sorted names, relative to `folder`, of the files that `patterns` match.

    A folder stands for all files below it. `field` names the patterns in errors, and a file
    must have one of `layouts`. With `skips_images`, the media that lie among the records' files
    are not returned.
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
                is_ignored(p) for p in match.relative_to(folder).parts if p not in pure.parts
            )
            for path in _walk(match)
            if not (skips_images and path.suffix.lower() in images.MEDIA)
        }
        if not found:
            remedy = "every pattern must match at every participant; train.* matches any format"
            cause = f"{field}: no file in {folder} matches {pattern}"
            raise DataError("NoDataFiles", f"{cause} ({remedy})")
        names |= found
    for name in sorted(names):
        if is_brat(PurePosixPath(name)):
            cause = "brat's format is not read; convert it to JSON Lines with text and spans"
            raise unreadable_error(Location(name), cause)
        if problem := check_format(PurePosixPath(name), layouts):
            raise unreadable_error(Location(name), f"{problem}; narrow {field}")
    return sorted(names)


def is_ignored(name: str) -> bool:
    """Tell hidden files, Office's lock files and what systems leave in folders from data."""
    return name.startswith((".", "~$")) or name.lower() in IGNORED_NAMES


def _walk(path: Path) -> Iterator[Path]:
    if not path.is_dir():
        yield path
        return
    for name in os.listdir(path):
        if not is_ignored(name):
            yield from _walk(path / name)
