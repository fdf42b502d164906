"""Remembers what was just worked out from a site's ledgers, for as long as no file of them changes.

A short round wakes the agent's loop dozens of times, and each time it checks every task. Whether a
task is charged, and whether its result may leave, is never decided from here.
"""

import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from fedoperator.sites.records.ledger.location import FOLDER

MAX_AGE = 1.0
"""Seconds after which an answer is worked out again, because it also rests on the audit log, and
because a network file system may show an old status of a file."""


class RecentAnswers[T]:
    """The answers to one question, by what else they depend on."""

    def __init__(self) -> None:
        self._files: list[tuple[str, int, int, int]] = []
        self._answers: list[tuple[object, float, T]] = []

    def get(self, root: Path, key: object, compute: Callable[[], T]) -> T:
        try:
            files = sorted(_stat_tree(str(root / FOLDER)))
        except OSError:  # the site has not been migrated, or `compute` says what is wrong
            return compute()
        now = time.monotonic()
        recent = [one for one in self._answers if now - one[1] < MAX_AGE]
        self._answers, self._files = recent if files == self._files else [], files
        for known, _, answer in self._answers:
            if known == key:
                return answer
        self._answers.append((key, now, answer := compute()))
        return answer


def _stat_tree(folder: str) -> Iterator[tuple[str, int, int, int]]:
    for entry in list(os.scandir(folder)):
        found = entry.stat(follow_symlinks=False)
        yield entry.path, found.st_ino, found.st_ctime_ns, found.st_size
        if entry.is_dir(follow_symlinks=False):
            yield from _stat_tree(entry.path)
