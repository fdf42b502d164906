"""Puts a folder on the output's volume so that it appears whole, and replaces nothing.

The files are written beside that folder, which a rename then creates. On a volume without renames,
such as a mounted bucket, they are written to /tmp and then copied, with the receipt last. The
receipt names the training, so a repeated task recognizes its own output.
"""

import contextlib
import errno
import json
import os
import shutil
import tempfile
import uuid
from collections.abc import Iterator
from pathlib import Path

from fedtrain.common import atomic, file_status
from fedtrain.contract import OUTPUT_EXISTS, OUTPUT_RECEIPT_FILE, TEMPORARY_PREFIX, OutputTask
from fedtrain.errors import ContractError
from fedtrain.files import publication

WAY_OUT = "or remove spec.output to finish without it"

_NO_RENAMES = atomic.NOT_SUPPORTED | {errno.EXDEV, errno.EPERM, errno.EMFILE}
"""How volumes refuse to rename a folder; Cloud Storage FUSE says EMFILE."""


def build_receipt(task: OutputTask) -> str:
    assert task.model is not None, "only a check runs without a model"
    model = {"digest": task.model.digest, "merge": task.merge, "dtype": task.dtype}
    return json.dumps({"training": task.training, "uid": task.uid, **model})


def is_written(task: OutputTask, target: Path) -> bool:
    """Whether an earlier attempt has published the output. Raises if something else is there."""
    publication.refresh_path(target)
    has_receipt = publication.read_receipt(target, OUTPUT_RECEIPT_FILE) == build_receipt(task)
    if has_receipt and all(
        file_status.exists(target / name) for name in _list_copied(task, target)
    ):
        return True
    require_free(task, target)
    return False


def require_free(task: OutputTask, target: Path) -> None:
    """Raise ContractError (OutputExists) if `target` has anything but an unfinished copy."""
    publication.refresh_path(target)
    if not file_status.lexists(target):
        return
    own = {_name_list(task), *_list_copied(task, target)}
    if file_status.is_dir(target) and all(
        str(path.relative_to(target)) in own for path in file_status.walk(target)
    ):
        return
    message = (
        f"{task.path} on the claim {task.claim} already has other files, which are never "
        f"overwritten; move them, choose another spec.output.path, {WAY_OUT}"
    )
    raise ContractError(OUTPUT_EXISTS, message)


def name_temporary(task: OutputTask, folder: Path) -> Path:
    """A new path in `folder`, which the next attempt removes if this one is killed."""
    return folder / f"{TEMPORARY_PREFIX}{task.uid}-{uuid.uuid4().hex}"


@contextlib.contextmanager
def stage(task: OutputTask, folder: Path) -> Iterator[Path]:
    """An empty folder that lasts as long as the context: in `folder` if it can be renamed there,
    and otherwise in /tmp."""
    remove_leftovers(task, folder)
    first, staging = name_temporary(task, folder), name_temporary(task, folder)
    first.mkdir()
    try:
        first.rename(staging)
    except OSError as error:
        first.rmdir()
        if error.errno not in _NO_RENAMES:
            raise
        staging = Path(tempfile.mkdtemp(prefix="fedtrain-output-"))
    try:
        yield staging
    finally:
        publication.remove(staging)


def remove_leftovers(task: OutputTask, folder: Path) -> None:
    """Free the space that killed attempts have taken. One of them may still be running, so its
    folder is renamed first, and it can never publish what is left."""
    for leftover in list(folder.glob(f"{TEMPORARY_PREFIX}{task.uid}-*")):
        doomed = name_temporary(task, folder)
        try:
            leftover.rename(doomed)
        except FileNotFoundError:
            continue  # its attempt has just removed or published it
        except OSError as error:
            if error.errno not in _NO_RENAMES:
                raise
            doomed = leftover
        with contextlib.suppress(PermissionError):  # a bucket may allow no deletions
            publication.remove(doomed)


def publish(task: OutputTask, staging: Path, target: Path) -> None:
    """Make `target` from the folder of `stage`, which has all files and the receipt."""
    if not file_status.exists(staging / OUTPUT_RECEIPT_FILE):
        # A later attempt has removed the folder, and the export has created it again.
        raise FileNotFoundError(errno.ENOENT, "a later attempt has taken over", str(staging))
    _remove_unfinished(task, target)
    if staging.parent != target.parent or not _rename(task, staging, target):
        _copy(task, staging, target)
    atomic.sync_folder(target.parent)


def _rename(task: OutputTask, staging: Path, target: Path) -> bool:
    """False if the volume cannot; some rename only folders with few files."""
    try:
        os.rename(staging, target)  # it replaces an empty folder, and nothing else
    except OSError as error:
        if is_written(task, target):
            return True
        if error.errno in _NO_RENAMES:
            return False
        raise
    return True


def _name_list(task: OutputTask) -> str:
    """The file that lists what a copy creates. It comes first, and is removed last."""
    return f"{TEMPORARY_PREFIX}{task.uid}"


def _list_copied(task: OutputTask, target: Path) -> list[str]:
    return (publication.read_receipt(target, _name_list(task)) or "").splitlines()


def _remove_unfinished(task: OutputTask, target: Path) -> None:
    if not file_status.exists(target / _name_list(task)):
        return
    require_free(task, target)
    (target / OUTPUT_RECEIPT_FILE).unlink(missing_ok=True)
    for path in list(target.iterdir()):
        if file_status.is_dir(path):
            publication.remove(path)
        elif path.name != _name_list(task):
            path.unlink()
    (target / _name_list(task)).unlink()


def _copy(task: OutputTask, staging: Path, target: Path) -> None:
    require_free(task, target)
    names = sorted(str(path.relative_to(staging)) for path in file_status.walk(staging))
    names.sort(key=lambda name: name == OUTPUT_RECEIPT_FILE)
    target.mkdir(exist_ok=True)
    with (target / _name_list(task)).open("x", encoding="utf-8") as listing:
        listing.writelines(f"{name}\n" for name in names)
        listing.flush()
        publication.sync(listing)
    for name in names:
        if file_status.is_dir(staging / name):
            (target / name).mkdir()
            continue
        # A bucket takes each file once, from its first byte to its last.
        with (staging / name).open("rb") as source, (target / name).open("xb") as copy:
            shutil.copyfileobj(source, copy)
            copy.flush()
            publication.sync(copy)
    with contextlib.suppress(PermissionError):  # a bucket may allow no deletions
        (target / _name_list(task)).unlink()
    atomic.sync_folder(target)
