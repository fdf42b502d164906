"""Notices that a file has changed, for settings that take effect without a restart."""

import os
import stat
from pathlib import Path

Stamp = tuple[int, int, int] | None


def read_stamp(path: Path | str) -> Stamp:
    """A value that changes when the file is written or replaced, also behind a symbolic link.

    It is None for a missing file, and for a pipe, which cannot be read twice. Take the stamp before
    reading the file, so that a change in between is noticed the next time.
    """
    try:
        status = os.stat(path)
    except OSError:
        return None
    if not stat.S_ISREG(status.st_mode):
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns
