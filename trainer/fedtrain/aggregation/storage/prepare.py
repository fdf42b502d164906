"""Creates a training's folders on the exchange volume, and checks that pods can write to them.

Each participant's folder also gets the token with which its resident pods authenticate to the hub.
"""

import contextlib
import errno
import os
import secrets
import stat
import uuid
from pathlib import Path

from fedtrain.aggregation.storage.store_check import check_store
from fedtrain.common import atomic, file_status
from fedtrain.common.job_log import log
from fedtrain.contract import BASE_FOLDER, HUB_FILE, Message, PrepareTask
from fedtrain.errors import ExchangeError, is_disk_full
from fedtrain.files.publication import (
    let_others_pass,
    make_folder,
    refresh_path,
    rename_without_replacing,
)

_DENIED = frozenset({errno.EACCES, errno.EPERM, errno.EROFS})


def prepare(task: PrepareTask, root: Path) -> Message:
    """Create `root` with global/0/ and updates/<participant>/, and try writing to each.

    It is safe to run this again; folders that their participants have locked are skipped. Raises
    ExchangeError (ExchangeNotWritable, ExchangeFull or ExchangeUnsupported).
    """
    folders = [root, root / "global", root / "global" / "0", root / "updates"]
    folders += [root / "updates" / participant for participant in task.participants]
    base = (root / BASE_FOLDER).parent
    if task.fetches or os.path.isdir(base):
        folders.append(base)
    above_mounts = (root, root / "global", root / "updates", base)
    for folder in folders:
        try:
            make_folder(folder)
            if folder == root:
                check_store(root)
            else:
                _probe_writable(folder)
            if folder in above_mounts:
                let_others_pass(folder)
            if folder.parent == root / "updates":
                write_hub_token(folder)
        except OSError as error:
            if not (folder.parent == root / "updates" and is_locked(error, folder)):
                raise _explain_error(error, folder) from error
            log(f"skipped {folder}, which its participant has locked")
    log(f"{root} is ready for {len(task.participants)} participants")
    return Message(message=f"{root} is writable by {_describe_user()}")


def write_hub_token(folder: Path) -> None:
    """Write a participant's hub token into its folder, unless there is one.

    The write is atomic, because an empty token would lock the participant out of the hub for good.
    """
    path = folder / HUB_FILE
    refresh_path(path)  # on NFS, the rename below would replace a token that is in use
    if os.path.lexists(path):
        return
    with (
        atomic.stage_file(path, secrets.token_hex(16), mode=0o660) as staged,
        contextlib.suppress(FileExistsError),
    ):
        rename_without_replacing(staged, path)


def is_locked(error: OSError, folder: Path) -> bool:
    """Whether `error` arose because a participant has taken away the permissions of its folder.

    All pods of a training run as the same user, so a participant may change the mode of its folder.
    """
    return error.errno == errno.EACCES and folder.stat().st_uid == os.geteuid()


def _probe_writable(folder: Path) -> None:
    path = folder / f".tmp-probe-{uuid.uuid4().hex}"
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o660)
    try:
        os.write(fd, b"fedtrain" * 512)
    finally:
        os.close(fd)
        path.unlink()


def _explain_error(error: OSError, folder: Path) -> OSError | ExchangeError:
    if is_disk_full(error):
        return ExchangeError("ExchangeFull", f"no space is left in {folder}; enlarge the exchange")
    if error.errno not in _DENIED:
        return error
    nearest = next(one for one in (folder, *folder.parents) if file_status.exists(one))
    status = nearest.stat()
    mode, owner = stat.filemode(status.st_mode), f"{status.st_uid}:{status.st_gid}"
    message = (
        f"{_describe_user()} cannot write to {folder}: {nearest} belongs to {owner} with mode "
        f"{mode} ({os.strerror(error.errno or 0)}); let the pods' group write there, or list "
        "the volume's group in spec.security.supplementalGroups"
    )
    return ExchangeError("ExchangeNotWritable", message)


def _describe_user() -> str:
    return f"uid:gid {os.geteuid()}:{os.getegid()}"
