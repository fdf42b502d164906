"""Hashes the data files, each only once for as long as it stays the same."""

import itertools
import json
import os
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedtrain.common import atomic, file_status
from fedtrain.recipes.data.growth import hash_start
from fedtrain.recipes.data.threads import BATCH_SIZE, map_in_threads

ALGORITHM = "blake3"
"""A digest is its first 16 bytes, as `b3sum --length 16` prints them."""

_SETTLING_NS = 2_000_000_000
"""A file may change again without a new timestamp, within the resolution of its file system."""

ReportProgress = Callable[[int, int], None]
"""Takes how much is done, and an estimate of all."""


@dataclass(frozen=True, slots=True)
class HashedFiles:
    """An earlier result of `hash_files`, with its arguments."""

    folder: Path
    digests: Mapping[str, str]
    notes: Path

    def list_changed(self) -> list[str] | None:
        """The files that have other content, or None if one is gone. Raises OSError if that is
        unknown."""
        if not self.digests:
            return []
        if not all(file_status.is_file(self.folder / name) for name in self.digests):
            if not os.listdir(self.folder):
                raise OSError(f"{self.folder} is empty; mount it, or put the data there")
            return None
        self.notes.parent.mkdir(parents=True, exist_ok=True)  # an owner may delete a cache
        now = hash_files(self.folder, list(self.digests), self.notes)
        return [name for name, digest in self.digests.items() if now[name] != digest]


def hash_files(
    folder: Path, names: Sequence[str], notes: Path, report: ReportProgress | None = None
) -> dict[str, str]:
    """The digest of each file's content. `notes` keeps them for the next call. Raises OSError.

    Copying tools can keep the size and the mtime of a changed file, but not its ctime.
    """
    before, settled, digests = read_notes(notes), {}, {}
    for batch in itertools.batched(names, BATCH_SIZE, strict=False):
        now, statuses = time.time_ns(), {name: (folder / name).stat() for name in batch}
        new = [name for name in batch if before.get(name, [])[:-1] != _sign(statuses[name])]
        results = map_in_threads(hash_start, [folder / name for name in new])
        hashed = dict(zip(new, results, strict=True))
        for name, status in statuses.items():
            digests[name] = hashed.get(name) or before[name][-1]
            if name not in hashed or now - status.st_ctime_ns > _SETTLING_NS:
                settled[name] = [*_sign(status), digests[name]]
        if new and report is not None:
            report(100 * len(digests) // len(names), 100)  # The number of files stays here.
    if settled != before:
        atomic.replace_file(notes, json.dumps(settled))
    return digests


def _sign(status: os.stat_result) -> list[int]:
    return [status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino]


def read_notes(notes: Path) -> dict[str, list[Any]]:
    try:
        return {name: list(one) for name, one in json.loads(notes.read_bytes()).items()}
    except FileNotFoundError, ValueError, TypeError, AttributeError:  # All are read again.
        return {}
