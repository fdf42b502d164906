"""File locks that also work between the nodes of an NFS or SMB share.

Unlike a local disk, a share has these rules (see flock(2)):

- A lock does not refresh what the node has cached about other files, such as that one is missing.
- NFS needs a file that is open for writing for an exclusive lock, and for reading for a shared one.
  A lock on a folder holds only within the node.
- SMB cannot convert a lock, so release one kind before you take the other. Its locks are mandatory,
  which means that nobody else can read a locked file.
"""

import contextlib
import errno
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

from fedtrain.common import mounts

_BUSY = (errno.EWOULDBLOCK, errno.EACCES)  # SMB reports the second
_UNSUPPORTED = (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP, errno.ENOTSUP)
_LEFT_TO_CALLER = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EACCES, errno.EPERM)
"""Its own access reports these errors, and may pass a folder that it cannot list."""
_LOCAL_OPTIONS = ("nolock", "local_lock=all", "local_lock=flock", "nobrl", "localflock")
"""The mount options of NFS, SMB and Lustre with which the server never hears of a lock."""


@contextlib.contextmanager
def hold_lock(path: Path, *, shared: bool = False, waits: bool = True) -> Iterator[bool]:
    """Lock the empty file `path`, which is created if needed, and yield what `take_lock` does."""
    access = os.O_RDONLY if shared else os.O_WRONLY
    descriptor = os.open(path, access | os.O_CREAT, 0o666)
    try:
        yield take_lock(descriptor, path, shared=shared, waits=waits)
    finally:
        os.close(descriptor)


def take_lock(descriptor: int, path: Path, *, shared: bool = False, waits: bool = True) -> bool:
    """Lock the open file `path` until it is closed, and refresh this node's view of its folder.

    Returns whether this process has the lock, which it does if it `waits`. Raises OSError.
    """
    kind = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
    try:
        fcntl.flock(descriptor, kind if waits else kind | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno in _BUSY and not waits:
            return False
        message = error.strerror
        if error.errno in _UNSUPPORTED:
            message = (
                "the file system cannot lock files; use NFS 4, run rpc.statd for NFS 3, or choose "
                "another volume"
            )
        raise OSError(error.errno, message, str(path)) from error
    refresh_folder(path.parent)
    return True


def refresh_folder(folder: Path) -> list[str]:
    """Let this node see a folder as other nodes have left it, and list it. Raises OSError.

    NFS forgets that a name was missing once its folder is opened, but SMB only once it is listed.
    """
    try:
        if folder.parent != folder and not os.path.lexists(folder):
            refresh_folder(folder.parent)
        return os.listdir(folder)
    except OSError as error:
        if error.errno not in _LEFT_TO_CALLER:
            raise
        return []


def find_local_option(folder: Path) -> str | None:
    """The mount option that hides the locks in `folder` from other nodes, if there is one."""
    options = mounts.find_mount(folder).options
    return next((option for option in _LOCAL_OPTIONS if option in options), None)
