"""Atomic writes, and reads that cannot block."""

import errno
import os
import secrets
import stat
from pathlib import Path
from typing import BinaryIO

from fedtrain.common import atomic


def write_atomic(
    path: Path, text: str, *, durable: bool = False, mode: int = 0o666, concurrent: bool = False
) -> None:
    """Replace a file so that readers see either the old or the new text, even after a SIGKILL.

    Args:
        durable: Sync the file and its directory, so that the write survives a power failure.
        mode: Permissions of the new file, before the umask.
        concurrent: Use a unique temporary name, because others may write `path` at the same time.
    """
    suffix = f"-{secrets.token_hex(8)}" if concurrent else ".tmp"
    temporary = path.with_name(f".{path.name}{suffix}")
    temporary.unlink(missing_ok=True)  # a leftover would keep its old permissions
    fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    with open(fd, "w", encoding="utf-8") as file:
        file.write(text)
        if durable:
            file.flush()
            os.fsync(fd)
    atomic.rename_over(temporary, path)
    if durable:
        sync_directory(path.parent)


def replace_durably(source: Path, path: Path) -> None:
    """Put a flushed file in the place of `path`, so that this survives a power failure."""
    atomic.rename_over(source, path)
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Flush the entries of a directory to disk, on file systems that support it."""
    try:
        sync(path)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.ENOTSUP):
            raise


def sync(path: Path) -> None:
    """Flush a file, or the entries of a directory, to disk."""
    fd = os.open(path, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def open_regular(path: Path) -> BinaryIO:
    """Open a regular file. Raises OSError for anything else, since a FIFO could block forever."""
    file = open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK))  # noqa: SIM115
    if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
        file.close()
        raise OSError(errno.EINVAL, "not a regular file", str(path))
    return file
