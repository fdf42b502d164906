"""Exports a global model with its card into a folder that appears whole, or not at all.

The files are written beside that folder, which a rename then creates. Its receipt names the
training, so a repeated task recognizes its own output, and leaves any other alone.
"""

import contextlib
import errno
import hashlib
import json
import os
import re
import uuid
from pathlib import Path

from fedtrain import export
from fedtrain.cards import model_card, recipe_file
from fedtrain.contract import OUTPUT_RECEIPT_FILE, TEMPORARY_PREFIX, Message, OutputTask
from fedtrain.errors import ContractError, ExchangeError, is_disk_full
from fedtrain.files import publication

CHECKSUMS_FILE = "SHA256SUMS"
"""The digests of the other files, for `sha256sum --check`."""

_CONFIG_FILES = (model_card.ADAPTER_CONFIG, "config.json")
_WAY_OUT = "or remove spec.output to finish without it"


def write_output(task: OutputTask, root: Path, volume: Path, base: str | None) -> Message:
    """Export the task's model from the training's folder `root` to `volume`.

    `base` is a folder with the base model, if there is one. Raises ExchangeError if the volume is
    full or read-only, and ContractError if the folder is taken or the model cannot be exported.
    """
    target = volume / task.path
    try:
        if not _is_written(task, target):
            _publish(task, root / task.model.path, target, base)
    except ValueError as error:
        message = f"cannot export the model: {error}. Correct the training's fields, {_WAY_OUT}"
        raise ContractError("OutputFailed", message) from error
    except OSError as error:
        raise _explain_failure(task, error) from error
    return Message(reason="Written", message=f"{task.path} on {task.claim}")


def _build_receipt(task: OutputTask) -> dict[str, object]:
    model = {"digest": task.model.digest, "merge": task.merge, "dtype": task.dtype}
    return {"training": task.training, "uid": task.uid, **model}


def _is_written(task: OutputTask, target: Path) -> bool:
    """Whether an earlier attempt has published the output. Raises if something else is there."""
    publication.refresh_path(target)
    if not os.path.lexists(target) or (target.is_dir() and not any(target.iterdir())):
        return False
    if publication.read_receipt(target, OUTPUT_RECEIPT_FILE) == json.dumps(_build_receipt(task)):
        return True
    message = (
        f"{task.path} on the claim {task.claim} already has other files, which are never "
        f"overwritten; move them, choose another spec.output.path, {_WAY_OUT}"
    )
    raise ContractError("OutputExists", message)


def _publish(task: OutputTask, model: Path, target: Path, base: str | None) -> None:
    prefix = f"{TEMPORARY_PREFIX}{task.uid}-"
    target.parent.mkdir(parents=True, exist_ok=True)
    _remove_leftovers(target.parent, prefix)
    staging = target.parent / f"{prefix}{uuid.uuid4().hex}"
    staging.mkdir()
    try:
        (staging / OUTPUT_RECEIPT_FILE).write_text(
            json.dumps(_build_receipt(task)), encoding="utf-8"
        )
        _export(task, model, staging, base)
        _seal(staging)
        _move_into_place(task, staging, target)
    finally:
        publication.remove(staging)


def _remove_leftovers(folder: Path, prefix: str) -> None:
    """Free the space that killed attempts have taken. One of them may still be running, so its
    folder is renamed first, and it can never publish what is left."""
    for leftover in list(folder.glob(f"{prefix}*")):
        doomed = folder / f"{prefix}{uuid.uuid4().hex}"
        with contextlib.suppress(FileNotFoundError):  # its attempt has just removed or published it
            leftover.rename(doomed)
        publication.remove(doomed)


def _export(task: OutputTask, model: Path, out: Path, base: str | None) -> None:
    """Do what `fedtrain export` does."""
    if task.merge and not any((model / name).exists() for name in _CONFIG_FILES):
        message = "the model is not one of Transformers or PEFT; remove spec.output.merge"
        raise ContractError("OutputFailed", message)
    if task.merge:
        _merge(task, model, out, base)
    else:
        is_adapter = (model / model_card.ADAPTER_CONFIG).exists()
        export.export(model, out, task.dtype, None if is_adapter else base)
    recipe_file.write_settings(model, out, task.recipe)
    model_card.write_card(model, out, task.card, None)


def _merge(task: OutputTask, model: Path, out: Path, base: str | None) -> None:
    from safetensors import SafetensorError

    from fedtrain.hf.merge import merge

    try:
        merge(model, out, task.dtype, base)
    except SafetensorError as error:
        # It has the number of a failed system call only in its text.
        if (found := re.search(r"\(os error (\d+)\)", str(error))) is None:
            raise
        raise OSError(int(found[1]), os.strerror(int(found[1]))) from error


def _seal(folder: Path) -> None:
    """List the files' checksums, and flush everything to the disk."""
    lines = []
    for path in sorted(folder.rglob("*")):
        if path.is_dir():
            publication.sync_folder(path)
            continue
        with path.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
            publication.sync(file)
        if path.name != OUTPUT_RECEIPT_FILE:
            lines.append(f"{digest}  {path.relative_to(folder)}\n")
    with (folder / CHECKSUMS_FILE).open("w", encoding="utf-8") as checksums:
        checksums.writelines(lines)
        checksums.flush()
        publication.sync(checksums)
    publication.sync_folder(folder)


def _move_into_place(task: OutputTask, staging: Path, target: Path) -> None:
    if not (staging / OUTPUT_RECEIPT_FILE).exists():
        # A later attempt has removed the folder, and the export has created it again.
        raise FileNotFoundError(errno.ENOENT, "a later attempt has taken over", str(staging))
    try:
        os.rename(staging, target)  # it replaces an empty folder, and nothing else
    except OSError:
        if not _is_written(task, target):
            raise
    publication.sync_folder(target.parent)


def _explain_failure(task: OutputTask, error: OSError) -> Exception:
    if is_disk_full(error):
        remedy = f"enlarge it or free some space, {_WAY_OUT}"
        return ExchangeError("OutputFull", f"the claim {task.claim} is full: {remedy}")
    if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
        what = f"uid {os.getuid()} cannot write to the claim {task.claim}: {error}"
        return ExchangeError("OutputNotWritable", f"{what}; correct its permissions, {_WAY_OUT}")
    return ContractError(
        "OutputFailed", f"cannot export the model: {error}; repair that, {_WAY_OUT}"
    )
