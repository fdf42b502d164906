"""Inspects files and folders, and raises OSError if the answer is unknown.

After any error, `Path` and `os.path` answer False, and a glob finds nothing, so a ledger or a
checkpoint on a failing share would pass for one that was never written. Use them only where that
is harmless, such as for a name that a user has typed.
"""

import contextlib
import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path

_MISSING = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: Path) -> bool:
    return _read_mode(path) is not None


def lexists(path: Path) -> bool:
    """Like `exists`, but a link counts even if its target is missing."""
    return _read_mode(path, follow_symlinks=False) is not None


def is_file(path: Path) -> bool:
    return stat.S_ISREG(_read_mode(path) or 0)


def is_dir(path: Path) -> bool:
    return stat.S_ISDIR(_read_mode(path) or 0)


def is_symlink(path: Path) -> bool:
    return stat.S_ISLNK(_read_mode(path, follow_symlinks=False) or 0)


def list_folders_with(folder: Path, name: str) -> list[Path]:
    """The subfolders that have a file `name`. Closed ones, which other users own, are left out."""
    found = []
    with contextlib.suppress(FileNotFoundError, NotADirectoryError, PermissionError):
        for path in sorted(folder.iterdir()):
            with contextlib.suppress(PermissionError):
                if exists(path / name):
                    found.append(path)
    return found


def walk(folder: Path) -> Iterator[Path]:
    """Every path below `folder`, each before its contents. Links are not followed."""
    for path in sorted(folder.iterdir()):
        yield path
        if stat.S_ISDIR(path.lstat().st_mode):
            yield from walk(path)


def _read_mode(path: Path, *, follow_symlinks: bool = True) -> int | None:
    try:
        return os.stat(path, follow_symlinks=follow_symlinks).st_mode
    except ValueError:  # No file can have this name.
        return None
    except OSError as error:
        if error.errno not in _MISSING:
            raise
        return None
