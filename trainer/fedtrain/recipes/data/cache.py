"""Stores tokens in flat files, which are mapped into memory.

For each split, `NAME.ids` has the tokens of all records (int32), `NAME.learned` a byte for each
token, and `NAME.ends` the position at which each record ends (int64). If the recipe names a column
of patients, `NAME.patients` has a hash of each record's patient (int64).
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

from fedtrain.recipes.data.tokens import Tokens

IGNORED = -100  # the label for which PyTorch's cross entropy computes no loss
PARTS = (".ids", ".learned", ".ends", ".patients")

Append = Callable[[Tokens, bytes], None]
"""Takes a record's tokens, and the hash of its patient or no bytes."""


class TokenDataset:
    """A map-style data set of `{"input_ids": [...], "labels": [...]}`."""

    def __init__(self, stem: Path) -> None:
        self._stem = stem
        self._ids = _map(stem.with_suffix(".ids"), np.int32)
        self._learned = _map(stem.with_suffix(".learned"), np.bool_)
        self._ends = _map(stem.with_suffix(".ends"), np.int64)
        self._patients = _map(stem.with_suffix(".patients"), np.int64)

    def list_patients(self) -> NDArray[np.int64]:
        """A number for each record's patient; without a column of patients, all numbers differ."""
        return self._patients if len(self._patients) else np.arange(len(self))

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

        def append(tokens: Tokens, patient: bytes) -> None:
            ids.write(tokens.ids.tobytes())
            learned.write(tokens.learned.tobytes())
            ends.write(np.int64(learned.tell()).tobytes())
            patients.write(patient)

        yield append
        for file in files:
            file.flush()
            os.fsync(file.fileno())


@contextlib.contextmanager
def open_entry(cache_dir: Path, key: str, build: Callable[[Path], None]) -> Iterator[Path]:
    """Yield the folder `shelf/key`, which `build` fills once, however many processes ask.

    Building removes the shelf's other entries, so that records which were deleted from the data
    do not live on as tokens.
    """
    cache_dir.mkdir(parents=True, exist_ok=True)
    with (cache_dir / "lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        entry = cache_dir / key
        if not entry.is_dir():
            for old in cache_dir.iterdir():
                if old.is_dir():
                    # The rename comes first, so that a half-deleted entry is never taken as whole.
                    shutil.rmtree(old.rename(old.with_suffix(".old")))
            partial = cache_dir / "partial"
            partial.mkdir(mode=0o770)
            try:
                build(partial)
            except BaseException:
                shutil.rmtree(partial)
                raise
            partial.rename(entry)
        yield entry
