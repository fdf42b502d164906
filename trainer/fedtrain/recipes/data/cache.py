"""Stores tokens in flat files, which are mapped into memory.

For each split, `NAME.values` has the `FIELDS` of one record after another (int32), and `NAME.ends`
the position at which each field ends (int64). `NAME.patients` has the number of each record's
person (int64), which says nothing about the person's id.
"""

import contextlib
import fcntl
import itertools
import os
import shutil
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from fedtrain.files.publication import make_folder
from fedtrain.log import log
from fedtrain.recipes.data.encoding import Encoded

FIELDS = ("input_ids", "labels", "lengths", "extra")
PARTS = (".values", ".ends", ".patients")

Append = Callable[[Encoded, int], None]
"""Takes a record and the number of its person."""


class TokenDataset:
    """A map-style data set of `{"input_ids": [...], "labels": [...]}`.

    A record of several rows has them one after another, and their `lengths`. `extra` is there if
    the recipe stored any.
    """

    def __init__(self, stem: Path) -> None:
        self.stem = stem
        self._values = _map(stem.with_suffix(".values"), np.int32)
        self._ends = _map(stem.with_suffix(".ends"), np.int64)
        self._patients = _map(stem.with_suffix(".patients"), np.int64)

    def list_patients(self) -> NDArray[np.int64]:
        """The number of each record's person, or `people.UNKNOWN`."""
        return self._patients

    def __len__(self) -> int:
        return len(self._patients)

    def __getitem__(self, index: int) -> dict[str, list[int]]:
        first = range(len(self))[index] * len(FIELDS)
        start, record = self._ends[first - 1] if first else 0, {}
        for name, end in zip(FIELDS, self._ends[first : first + len(FIELDS)], strict=True):
            if end > start:
                record[name] = self._values[start:end].tolist()
            start = end
        return record

    def __reduce__(self) -> tuple[Any, ...]:
        """Give a data loader's workers the path, not a copy of the tokens."""
        return TokenDataset, (self.stem,)


def split_record(record: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """The rows of a record, which are sequences that the model reads independently."""
    if "lengths" not in record:
        return [record]
    spans = itertools.pairwise([0, *itertools.accumulate(record["lengths"])])
    return [{name: record[name][a:b] for name in ("input_ids", "labels")} for a, b in spans]


def _map(path: Path, dtype: type[np.generic]) -> NDArray[Any]:
    # Slicing a plain array is several times faster than slicing a memmap.
    return np.asarray(np.memmap(path, dtype, "r")) if path.stat().st_size else np.empty(0, dtype)


@contextlib.contextmanager
def write_tokens(stem: Path) -> Iterator[Append]:
    """Yield a function that appends a record to the files of `TokenDataset(stem)`."""
    with contextlib.ExitStack() as stack:
        files = [stack.enter_context(stem.with_suffix(part).open("wb")) for part in PARTS]
        values, ends, patients = files

        def append(record: Encoded, person: int) -> None:
            ids, labels = [row.ids for row in record.rows], [row.labels for row in record.rows]
            lengths = list(map(len, ids)) if len(ids) > 1 else []
            for parts in (ids, labels, [lengths], [record.extra]):
                values.writelines(np.asarray(part, np.int32).tobytes() for part in parts)
                ends.write(np.int64(values.tell() // 4).tobytes())
            patients.write(np.int64(person).tobytes())

        yield append
        for file in files:
            file.flush()
            os.fsync(file.fileno())


@contextlib.contextmanager
def open_entry(cache_dir: Path, key: str, build: Callable[[Path], None]) -> Iterator[Path]:
    """Yield the folder `cache_dir/key`, which `build` fills once, however many processes ask.

    Building removes all other entries, so that records which were deleted from the data
    do not live on as tokens.
    """
    make_folder(cache_dir)
    with (cache_dir / "lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        entry = cache_dir / key
        if not entry.is_dir():
            _remove_entries(cache_dir)
            partial = cache_dir / "partial"
            partial.mkdir(mode=0o770)
            try:
                build(partial)
            except BaseException:
                shutil.rmtree(partial)
                raise
            partial.rename(entry)
        yield entry


def remove_shared_caches(scratch: Path) -> None:
    """Delete the tokens that versions before 0.3.0 kept for all trainings of a scratch volume.

    A process of such a version may still run. It keeps the files that it has mapped, a cache that
    it is building stays, and so do the empty lock files, for which it may be waiting.
    """
    for cache_dir in scratch.glob(f"tokens/tokens-{'[0-9a-f]' * 32}"):
        try:
            with (cache_dir / "lock").open("a") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                _remove_entries(cache_dir)
        except BlockingIOError:
            continue
        except OSError as error:
            log(f"cannot empty an old token cache ({error.strerror}); delete {scratch}/tokens")


def _remove_entries(cache_dir: Path) -> None:
    for old in list(cache_dir.iterdir()):
        if old.is_dir():
            # The rename comes first, so that a half-deleted entry is never taken as whole.
            shutil.rmtree(old.rename(old.with_suffix(".old")))
