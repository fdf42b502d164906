"""Imitates the caches and locks of a network file system; `tests/shares` uses real ones."""

import contextlib
import errno
import fcntl
import os
from pathlib import Path

from fedtrain.common import mounts


def hide_names(monkeypatch, *paths: Path) -> None:
    """Remember that `paths` were missing until their folders are listed, as SMB does."""
    hidden = set(paths)

    def wrap(name):
        real = getattr(os, name)

        def call(path, *args, **options):
            if isinstance(path, str | Path):
                if any(Path(path).is_relative_to(one) for one in hidden):
                    raise FileNotFoundError(errno.ENOENT, "cached as missing", str(path))
                if name in ("listdir", "scandir"):
                    hidden.difference_update([one for one in hidden if one.parent == Path(path)])
            return real(path, *args, **options)

        monkeypatch.setattr(os, name, call)

    for name in ("open", "stat", "lstat", "listdir", "scandir"):
        wrap(name)


def restrict_locks(monkeypatch) -> None:
    """Demand NFS's access mode for each kind of lock, and report a taken one as SMB does."""
    real = fcntl.flock

    def flock(file, operation):
        refused = os.O_RDONLY if operation & fcntl.LOCK_EX else os.O_WRONLY
        if fcntl.fcntl(file, fcntl.F_GETFL) & os.O_ACCMODE == refused:
            raise OSError(errno.EBADF, "Bad file descriptor")
        with contextlib.suppress(BlockingIOError):
            return real(file, operation)
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(fcntl, "flock", flock)


def mount_as(monkeypatch, folder: Path, kind: str, options: str = "rw") -> None:
    device, table = folder.stat().st_dev, folder / "mountinfo"
    own = f"{os.major(device)}:{os.minor(device)} / /share rw shared:1 - {kind} server {options}"
    table.write_text(f"1 0 999:9 / /other rw - cifs server rw,nobrl\n2 1 {own}\n")
    monkeypatch.setattr(mounts, "MOUNT_TABLE", table)


def keep_target_open(monkeypatch, name: str, times: float) -> None:
    """Fail to replace the file `name`, and delete it, as SMB does while a reader has it open."""
    real = os.replace

    def replace(source, target, **folders):
        nonlocal times
        if Path(target).name != name or times <= 0:
            return real(source, target, **folders)
        times -= 1
        with contextlib.suppress(FileNotFoundError):
            os.unlink(target, dir_fd=folders.get("dst_dir_fd"))
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(os, "replace", replace)
