"""File operations for folders that a training script can write.

The agent can reach more than the script: its key, its token, and the files of other trainings. So
these functions follow no link below a `root` that the script cannot replace. They work on file
descriptors, so swapping a folder or a file after it was checked has no effect either.
"""

import contextlib
import errno
import os
import shutil
import stat
from collections.abc import Iterator
from io import FileIO
from pathlib import Path

_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
# Without O_NONBLOCK, opening a FIFO would block until somebody writes to it.
_FILE = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC


class NotRegular(OSError):
    """A path leads through a link, or its file is a link, a FIFO or another special file."""

    def __init__(self, path: Path, kind: str) -> None:
        super().__init__(f"{path} is not a regular {kind}, and the agent follows no links")


@contextlib.contextmanager
def open_folder(root: Path, path: Path, *, create: bool = False) -> Iterator[int]:
    """Yield a descriptor of the folder `path` below `root`. Raises NotRegular and OSError."""
    descriptor = os.open(root, _FOLDER)
    try:
        for name in path.relative_to(root).parts:
            if create:
                with contextlib.suppress(FileExistsError):
                    os.mkdir(name, dir_fd=descriptor)
            parent = descriptor
            descriptor = _open(root := root / name, parent, _FOLDER | os.O_NOFOLLOW, "folder")
            os.close(parent)
        yield descriptor
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def open_file(root: Path, path: Path) -> Iterator[FileIO]:
    """Open the regular file `path` below `root` for reading. Raises NotRegular, also for a hard
    link, and OSError."""
    with open_folder(root, path.parent) as folder:
        descriptor = _open(path, folder, _FILE, "file")
        try:
            # Count the links by name, not by descriptor: a hard link that is removed just after
            # the `open` would leave an open file with a single link.
            named = os.stat(path.name, dir_fd=folder, follow_symlinks=False)
            is_same = os.path.samestat(named, os.fstat(descriptor))
            if not (is_same and stat.S_ISREG(named.st_mode) and named.st_nlink <= 1):
                raise NotRegular(path, "file")
            with FileIO(descriptor, closefd=False) as file:
                yield file
        finally:
            os.close(descriptor)


def read_text(root: Path, path: Path, limit: int) -> str:
    """Read a regular file below `root`. Raises OSError, and ValueError unless the file is UTF-8
    text of at most `limit` bytes."""
    with open_file(root, path) as file:
        size = os.fstat(file.fileno()).st_size
        if size > limit:
            raise ValueError(f"{path} has more than {limit} bytes")
        return file.read(size).decode()


def list_folder(root: Path, path: Path) -> list[Path]:
    """The entries of a folder below `root`, or none if it is not a folder that can be read."""
    try:
        with open_folder(root, path) as folder:
            return [path / name for name in sorted(os.listdir(folder))]
    except OSError:
        return []


def make_folder(root: Path, path: Path) -> None:
    """Create a folder below `root`, with its parents. Raises NotRegular and OSError."""
    with open_folder(root, path, create=True):
        pass


def move(source: Path, root: Path, target: Path) -> None:
    """Move the agent's own `source` to `target` below `root`. Raises NotRegular and OSError."""
    with open_folder(root, target.parent, create=True) as folder:
        os.rename(source, target.name, dst_dir_fd=folder)


def remove(root: Path, path: Path) -> None:
    """Delete as much as possible of a folder, file or link below `root`, but never a link's target.

    A process that is ending may still write there, so callers try again later.
    """
    with contextlib.suppress(OSError, RecursionError), open_folder(root, path.parent) as folder:
        if stat.S_ISDIR(os.stat(path.name, dir_fd=folder, follow_symlinks=False).st_mode):
            shutil.rmtree(path.name, ignore_errors=True, dir_fd=folder)
        else:
            os.unlink(path.name, dir_fd=folder)


def _open(path: Path, parent: int, flags: int, kind: str) -> int:
    try:
        return os.open(path.name, flags, dir_fd=parent)
    except OSError as error:
        if error.errno in (errno.ELOOP, errno.ENOTDIR, errno.ENXIO):
            raise NotRegular(path, kind) from error
        error.filename = str(path)
        raise
