"""Finds and hashes the image files that records name, and opens no others.

    <cache>/named.json     the names in each group of data files, so that those are read only once
    <cache>/images.json    the notes of `hash_files`

Each task looks the names up again, so it also notices an image that was missing before.
"""

import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedtrain.common import atomic
from fedtrain.recipes.data.file_digests import ReportProgress, hash_files, read_notes
from fedtrain.recipes.data.image_paths import ImagePaths
from fedtrain.recipes.data.images import EXTENSIONS, BadImage, hash_bytes
from fedtrain.recipes.data.pieces import Group
from fedtrain.recipes.data.tokenizing import TokenizePass


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedImages:
    """The images of some groups of data files.

    Attributes:
        keys: For each group, the name of its entry in the token cache, which covers its images.
        records: How many records the groups have.
        digest: As in `TrainedFiles.images`.
    """

    keys: list[str]
    records: int
    digest: str | None


def hash_named_images(
    tokenizing: TokenizePass, groups: Mapping[str, Group], cache: Path, report: ReportProgress
) -> NamedImages:
    """Each of the `groups` has a key that covers its files and the settings.

    Raises DataError, and OSError, which names no image.
    """
    before = read_notes(cache / "named.json")
    named = {key: before.get(key) or _list_names(tokenizing, one) for key, one in groups.items()}
    if named != before:
        atomic.replace_file(cache / "named.json", json.dumps(named))

    found = {key: _find_images(tokenizing, names) for key, (_, names) in named.items()}
    files = sorted({str(one) for group in found.values() for one in group if isinstance(one, Path)})
    try:
        digests = hash_files(tokenizing.folder, files, cache / "images.json", report)
    except OSError as error:
        raise OSError(error.errno, f"an image in it: {error.strerror}") from None

    keys = []
    for key, group in found.items():
        state = [(one, digests.get(one)) for one in map(str, group)]
        keys.append(hash_bytes(json.dumps([key, state]).encode()))
    return NamedImages(
        keys=keys,
        records=sum(records for records, _ in named.values()),
        digest=_join_digests(tokenizing.folder.resolve(), digests) if digests else None,
    )


def _list_names(tokenizing: TokenizePass, group: Group) -> list[Any]:
    """The number of records, and for each data file the names of its images."""
    records, names = 0, {file: set[str]() for file in group.names}
    for file, record in tokenizing.read(group.names, []):
        records += 1
        names[file].update(tokenizing.reader.list_image_names(record, tokenizing.columns))
    group.check_unchanged()
    return [records, {file: sorted(own) for file, own in names.items()}]


def _find_images(tokenizing: TokenizePass, names: Mapping[str, Sequence[str]]) -> list[Path | str]:
    folder, found = tokenizing.folder, list[Path | str]()
    for file, own in names.items():
        paths = ImagePaths.for_file(folder / file, folder, tokenizing.reader.options)
        found += (_find_image(name, paths) for name in own)
    return found


def _find_image(name: str, paths: ImagePaths) -> Path | str:
    """The file, or why there is none to hash. The reader reports that with the record."""
    try:
        path = paths.find(name)
    except BadImage as problem:
        return problem.cause
    is_readable = path.suffix.lower() in EXTENSIONS and os.access(path, os.R_OK)
    return path if is_readable else "unreadable"


def _join_digests(folder: Path, digests: Mapping[str, str]) -> str:
    whole = hashlib.sha256()
    for file, digest in digests.items():
        whole.update(os.fsencode(f"{digest}  {os.path.relpath(file, folder)}\n"))
    return f"sha256:{whole.hexdigest()}"
