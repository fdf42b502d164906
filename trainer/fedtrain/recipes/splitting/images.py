"""Finds the folder at which the image paths of each file start, and checks that one can be read."""

import itertools
import os
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from fedtrain.errors import DataError
from fedtrain.recipes.data.compression import strip_compression
from fedtrain.recipes.data.files import is_ignored
from fedtrain.recipes.data.formats import COMMON_LAYOUTS, Layout, check_format
from fedtrain.recipes.data.image_paths import ImagePaths
from fedtrain.recipes.data.images import BadImage, explain_to_owner
from fedtrain.recipes.data.reader import Content
from fedtrain.recipes.splitting.readers import ContentReader

_SAMPLE, _PROBES = 1000, 20
_DEPTH, _MOST_FOLDERS, _MOST_SHOWN = 3, 2000, 5
_TABLE_LAYOUTS = COMMON_LAYOUTS - {Layout.DOCUMENT}


def locate(
    reader: ContentReader, files: Sequence[Path], stated: str | None, notes: list[str]
) -> ContentReader | None:
    """The reader with each file's image folder, or None if no record has an image.

    Raises DataError if several folders fit a file, or if none of its images can be read.
    """
    folders: dict[Path, str] = {}
    for file in files:
        if stated:
            folders[file] = stated
            continue
        names = _list_names(reader, file)
        fitting = [os.path.relpath(one) for one in _list_fitting(file, names, files)]
        if len(fitting) > 1:
            problem = f"{len(fitting)} folders have its images ({', '.join(fitting[:_MOST_SHOWN])})"
            raise DataError("DataUnreadable", f"{file}: {problem}; choose one with --image-folder")
        if fitting:
            folders[file] = fitting[0]
            notes.append(f'The images of {file} are taken from the folder "{fitting[0]}".')
    located = ContentReader(reader.own, folders)
    with_images = [file for file in files if _has_images(located, file)]
    return located if with_images else None


def _list_names(reader: ContentReader, file: Path) -> list[str]:
    names: dict[str, None] = {}
    for record in reader.list_records(file, []):
        names |= dict.fromkeys(reader.own.list_image_names(record, reader.columns))
        if len(names) >= _SAMPLE:
            break
    return list(names)


def _has_images(reader: ContentReader, file: Path) -> bool:
    """Raises DataError if the file names some, but none can be read."""
    first = None
    for record in reader.list_records(file, []):
        found = reader.try_read(record)
        if isinstance(found, Content) and found.images:
            return True
        if isinstance(found, BadImage) and first is None:
            first = f"{record.location}: {explain_to_owner(found)}"
    if first is None:
        return False
    other = "To learn only from the text, remove the column of images"
    raise DataError("DataUnreadable", f"no image of {file} can be read; {first}. {other}")


def _list_fitting(file: Path, names: Sequence[str], other_files: Collection[Path]) -> list[Path]:
    """The folders near `file` that have most of a sample of `names`, if its own lacks most."""
    home, probes = file.parent.resolve(), names[:: max(1, len(names) // _PROBES)]
    if 2 * len(_find_files(probes, home, home)) >= len(probes):
        return []
    free: dict[Path, set[Path]] = {}
    doubtful: dict[Path, set[Path]] = {}
    for folder in _list_candidates(home):
        found = _find_files(probes, folder, home)
        if 2 * len(found) <= len(probes) or _is_taken(folder, file, other_files):
            continue
        if _has_other_table(folder, file):
            doubtful[folder] = found
        else:
            free[folder] = found
    # A doubtful folder is never chosen, but it may be the right one, so it still counts as a rival.
    if not free:
        return []
    fitting: dict[Path, set[Path]] = {}
    for folder, found in (free | doubtful).items():
        # With links or absolute paths, several folders lead to the same files.
        if not any(found <= one for one in fitting.values()):
            fitting[folder] = found
    return list(fitting)


def _is_taken(folder: Path, file: Path, other_files: Collection[Path]) -> bool:
    """Whether a folder belongs to another given file, since sites may name their scans alike."""
    home = file.parent.resolve()
    homes = {home, *(other.parent.resolve() for other in other_files)}
    for nearest in (folder, *folder.parents):
        if nearest in homes:
            return nearest != home
    return False


def _has_other_table(folder: Path, file: Path) -> bool:
    """Whether a folder on the way from `file` to `folder` has another table, or its name."""
    home = file.parent.resolve()
    between = [parent for parent in folder.parents if not home.is_relative_to(parent)]
    for step in (folder, *between):
        beside = _list_table_stems(step.parent) - {strip_compression(file).stem}
        if step.name in beside or _list_table_stems(step):
            return True
    return False


def _list_table_stems(folder: Path) -> set[str]:
    return {
        strip_compression(path).stem
        for path in folder.glob("*")
        if not is_ignored(path.name) and check_format(path, _TABLE_LAYOUTS) is None
    }


def _find_files(names: Sequence[str], start: Path, home: Path) -> set[Path]:
    paths, found = ImagePaths((start,), (start, home)), set()
    for name in names:
        try:
            found.add(paths.find(name))
        except BadImage:
            continue
    return found


def _list_candidates(home: Path) -> Iterator[Path]:
    """The parent, the siblings, and the levels below, down to one that has too many folders."""
    if home.parent.name:  # The root would let a table name any file.
        yield home.parent
    yield from _list_level([home.parent])
    level = [home]
    for _ in range(_DEPTH):
        level = _list_level(level)
        yield from level


def _list_level(parents: Sequence[Path]) -> list[Path]:
    """All folders in `parents` or none, because a part could hide the second one that fits."""
    level: list[Path] = []
    for parent in parents:
        for _, names, _ in itertools.islice(os.walk(parent), 1):  # It skips a closed folder.
            level += (parent / name for name in sorted(names) if not is_ignored(name))
        if len(level) > _MOST_FOLDERS:
            return []
    return level
