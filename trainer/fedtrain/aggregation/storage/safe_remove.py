"""Removes a folder that a participant may have filled with anything.

Paths are opened relative to a descriptor, so no link is followed, even one that appears midway.
shutil.rmtree does that too, but needs a stack frame and a descriptor per level. We move nested
folders up to the top before emptying them, so a few descriptors are enough for any depth.
"""

import contextlib
import errno
import os
import time
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from fedtrain.contract import TEMPORARY_PREFIX

_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_NOT_EMPTY = frozenset({errno.ENOTEMPTY, errno.EEXIST})


@contextlib.contextmanager
def open_folder(name: str | Path, parent: int | None = None) -> Iterator[int]:
    """A descriptor of a folder. Raises NotADirectoryError for a file or a link."""
    fd = os.open(name, _FOLDER, dir_fd=parent)
    try:
        yield fd
    finally:
        os.close(fd)


def list_names(folder: int, deadline: float) -> Iterator[str]:
    """Yield the names in a folder; raise TimeoutError after `deadline` (monotonic seconds)."""
    # Linux's SMB client repeats a descriptor's first listing, so each listing gets a new one.
    with open_folder(".", folder) as reopened:
        listing = os.scandir(reopened)  # it keeps its own copy of the descriptor
    with listing as entries:
        for entry in entries:
            if time.monotonic() > deadline:
                raise TimeoutError("out of time; the next aggregation removes the rest")
            yield entry.name


def remove(name: str, parent: int, deadline: float) -> None:
    """Remove the file or folder `name` from the open folder `parent`, if it exists.

    Raises OSError, after removing all it can, or TimeoutError at `deadline` (monotonic seconds).
    """
    if not try_remove(name, parent):
        with open_folder(name, parent) as top:
            _FolderEmptier(top, deadline).run()
        try_remove(name, parent)


def try_remove(name: str, parent: int) -> bool:
    """Remove a file, a link or an empty folder; return False if the folder is not empty."""
    try:
        return _remove_existing(name, parent)
    except FileNotFoundError:
        return True


def _remove_existing(name: str, parent: int) -> bool:
    """Like `try_remove`, but raises FileNotFoundError."""
    try:
        os.unlink(name, dir_fd=parent)
    # If the name is a folder, os.unlink raises EISDIR on Linux, and EPERM on other systems
    except IsADirectoryError, PermissionError:
        try:
            os.rmdir(name, dir_fd=parent)
        except OSError as error:
            if error.errno in _NOT_EMPTY:
                return False
            raise
    return True


@dataclass(slots=True)
class _FolderEmptier:
    """Empties the folder `top`, in as many passes over its content as are necessary."""

    top: int
    deadline: float
    changed: bool = True
    failed: OSError | None = None

    def run(self) -> None:
        while self.changed:
            self.changed, self.failed = False, None
            self._sweep(self.top)
        if self.failed is not None:
            raise self.failed

    def _sweep(self, folder: int) -> None:
        for name in list_names(folder, self.deadline):
            try:
                if _remove_existing(name, folder):
                    self.changed = True
                elif folder == self.top:
                    with open_folder(name, folder) as inner:
                        self._sweep(inner)
                else:
                    beside = f"{TEMPORARY_PREFIX}{uuid.uuid4().hex}"
                    os.rename(name, beside, src_dir_fd=folder, dst_dir_fd=self.top)
                    self.changed = True
            except FileNotFoundError:
                # This is not progress, because SMB lists a deleted file while anybody has it open.
                continue
            except OSError as error:
                self.failed = error
