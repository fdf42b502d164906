"""Tells whether a path exists and what it is, and raises OSError if that is unknown.

`Path` and `os.path` answer False after any error, so a ledger or a checkpoint in a closed folder or
on a failing share would pass for one that was never written. Use `os.path` only where that answer
is harmless, such as for a name that a user has typed.
"""

import errno
import os
import stat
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


def _read_mode(path: Path, *, follow_symlinks: bool = True) -> int | None:
    try:
        return os.stat(path, follow_symlinks=follow_symlinks).st_mode
    except ValueError:  # No file can have this name.
        return None
    except OSError as error:
        if error.errno not in _MISSING:
            raise
        return None
