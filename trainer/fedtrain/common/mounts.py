"""Finds out how a folder's file system is mounted; see proc_pid_mountinfo(5)."""

import os
from pathlib import Path
from typing import NamedTuple

MOUNT_TABLE = Path("/proc/self/mountinfo")


class Mount(NamedTuple):
    """A file system's type, such as ext4, and its options. Both are unknown outside Linux."""

    type: str | None = None
    options: tuple[str, ...] = ()

    @property
    def is_smb(self) -> bool:
        return self.type in ("cifs", "smb3")


def find_mount(folder: Path) -> Mount:
    """The mount that contains `folder`. Raises OSError if the folder is missing."""
    device = folder.stat().st_dev
    try:
        table = MOUNT_TABLE.read_text(errors="replace")
    except FileNotFoundError, PermissionError:
        return Mount()
    for fields in map(str.split, table.splitlines()):
        if fields[2:3] == [f"{os.major(device)}:{os.minor(device)}"]:
            kind, *rest = fields[fields.index("-") + 1 :]
            return Mount(kind, tuple(",".join(rest[1:]).split(",")))
    return Mount()
