"""Stores tokens in flat files, which are mapped into memory.

For each split, `NAME.ids` has the tokens of all records (int32), `NAME.learned` a byte for each
token, and `NAME.ends` the position at which each record ends (int64). `NAME.patients` has the
number of each record's person (int64), which says nothing about the person's id.
"""

import contextlib
import fcntl
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from fedtrain.files.publication import make_folder
from fedtrain.log import log
from fedtrain.recipes.data.tokens import Tokens

IGNORED = -100  # the label for which PyTorch's cross entropy computes no loss
PARTS = (".ids", ".learned", ".ends", ".patients")

Append = Callable[[Tokens, int], None]
"""Takes a record's tokens and the number of its person."""


class TokenDataset:
    """A map-style data set of `{"input_ids": [...], "labels": [...]}`."""

    def __init__(self, stem: Path) -> None:
        self._stem = stem
        self._ids = _map(stem.with_suffix(".ids"), np.int32)
        self._learned = _map(stem.with_suffix(".learned"), np.bool_)
        self._ends = _map(stem.with_suffix(".ends"), np.int64)
        self._patients = _map(stem.with_suffix(".patients"), np.int64)

    def list_patients(self) -> NDArray[np.int64]:
        """The number of each record's person, or `people.UNKNOWN`."""
        return self._patients

    def __len__(self) -> int:
        return len(self._ends)

    def __getitem__(self, index: int) -> dict[str, list[int]]:
        index = range(len(self))[index]
        span = slice(self._ends[index - 1] if index else 0, self._ends[index])
        ids = self._ids[span]
        labels = np.where(self._learned[span], ids, IGNORED)
        return {"input_ids": ids.tolist(), "labels": labels.tolist()}

    def __reduce__(self) -> tuple[Any, ...]:
        """Give a data loader's workers the path, not a copy of the tokens."""
        return TokenDataset, (self._stem,)


def _map(path: Path, dtype: type[np.generic]) -> NDArray[Any]:
    return np.memmap(path, dtype, "r") if path.stat().st_size else np.empty(0, dtype)


@contextlib.contextmanager
def write_tokens(stem: Path) -> Iterator[Append]:
    """Yield a function that appends a record to the files of `TokenDataset(stem)`."""
    with contextlib.ExitStack() as stack:
        files = [stack.enter_context(stem.with_suffix(part).open("wb")) for part in PARTS]
        ids, learned, ends, patients = files

        def append(tokens: Tokens, person: int) -> None:
            ids.write(tokens.ids.tobytes())
            learned.write(tokens.learned.tobytes())
            ends.write(np.int64(learned.tell()).tobytes())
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
