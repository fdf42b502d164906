"""The files of trials.

A trial's models, outputs, notes and, on a machine, scratch are in the folder of its stand-in
training. `checks/<that folder's name>.trial` marks it, so that a restarted agent deletes it.
`checks/<consent>.txt` has the part of the last report that may quote data.
"""

import contextlib
import json
import os
import re
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedoperator.common import escape
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records import nofollow, storage
from fedtrain import contract
from fedtrain.common import file_status
from fedtrain.common.atomic import replace_file
from fedtrain.contract import DataFacts, ModelRef

FOLDER = "checks"
DETAILS_RETENTION = 24 * 3600.0

_NOTES_LIMIT = 2**20
_MANIFEST_LIMIT = 2**25
_TAIL_LINES = 12
_TORCHRUN_SUMMARY = re.compile(r"^.* failed \(exitcode: -?\d+\) local_rank: ", re.MULTILINE)
"""Starts the many lines that torchrun prints after the script's own error."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Notes:
    """What a trial's task has left. Sizes are in bytes, and None stands for unknown.

    Args:
        data, tail: Lines about the data, and the last lines of standard error. Both may quote data.
        facts: Those of the lines in `data`, or None if the trial has noted none.
    """

    steps: int = 0
    step_seconds: float | None = None
    memory: int | None = None
    gpu_memory: int | None = None
    update: int | None = None
    data: Sequence[str] = ()
    facts: Sequence[DataFacts] | None = None
    tail: Sequence[str] = ()


def prepare(folder: RunDir, offer: Offer) -> None:
    """Mark the folder of a trial's task for deletion, and create it. Raises OSError."""
    (folder.root / FOLDER).mkdir(mode=0o700, exist_ok=True)
    _marker(folder, offer).touch()
    storage.make_folders(folder, offer)
    nofollow.make_folder(folder.exchange, storage.output_folder(folder, offer).parent)


def remove(folder: RunDir, offer: Offer) -> None:
    """Delete everything that the tasks of a trial have written."""
    _remove_marked(folder, _marker(folder, offer))


def remove_leftovers(folder: RunDir) -> None:
    """Delete the files of an earlier agent's trials. Call it before any trial starts."""
    for marker in (folder.root / FOLDER).glob("*.trial"):
        _remove_marked(folder, marker)


def remove_old_details(folder: RunDir) -> None:
    for path in (folder.root / FOLDER).glob("*.txt"):
        with contextlib.suppress(FileNotFoundError):
            if time.time() - path.stat().st_mtime > DETAILS_RETENTION:
                path.unlink()


def _marker(folder: RunDir, offer: Offer) -> Path:
    return folder.root / FOLDER / f"{storage.training_folder(folder, offer).name}.trial"


def _remove_marked(folder: RunDir, marker: Path) -> None:
    training = folder.exchange / marker.stem
    nofollow.remove(folder.exchange, training)
    for log in folder.logs.glob(f"{marker.stem[-8:]}*"):
        log.unlink(missing_ok=True)
    if not os.path.lexists(training):  # otherwise the next agent tries again
        marker.unlink(missing_ok=True)


def details_file(folder: RunDir, consent: str) -> Path:
    return folder.root / FOLDER / f"{consent}.txt"


def write_details(path: Path, lines: Sequence[str]) -> None:
    """Write lines that are safe to print. Raises OSError."""
    replace_file(path, "".join(f"{escape.line(line)}\n" for line in lines), mode=0o600)


def forget_accepted_updates(model: Path) -> None:
    """Edit a downloaded manifest, so that the participant does not look for the state and the
    ledger entry of its last update on the trial's empty scratch. Raises OSError and ValueError."""
    path = model / contract.MANIFEST_FILE
    manifest = _parse(nofollow.read_text(model, path, _MANIFEST_LIMIT))
    replace_file(path, json.dumps({**manifest, "last_accepted": {}}))


def read_initial_model(folder: RunDir, init: Offer) -> tuple[ModelRef, int]:
    """The model that a trial has made, and its size. Raises OSError and ValueError."""
    output = storage.output_folder(folder, init)
    digest = storage.read_digest(folder, output)
    if digest is None:
        raise ValueError("the script's initial model has no valid manifest")
    return ModelRef(path=init.task.output, digest=digest), measure_folder(output)


def measure_folder(path: Path) -> int:
    """The bytes of all files below `path`, without following links."""
    total = 0
    for parent, _, names in os.walk(path) if not file_status.is_symlink(path) else ():
        for name in names:
            with contextlib.suppress(FileNotFoundError):  # the script may still be running
                total += Path(parent, name).lstat().st_size
    return total


def read_notes(folder: RunDir, offer: Offer) -> Notes:
    """Read what a task has left. An image with an older SDK leaves only the receipt."""
    output = storage.output_folder(folder, offer)

    def read_text(path: Path) -> str:
        try:
            return nofollow.read_text(folder.exchange, path, _NOTES_LIMIT)
        except OSError, ValueError:
            return ""

    def read(path: Path) -> dict[str, Any]:
        try:
            return _parse(read_text(path))
        except ValueError:
            return {}

    timed = read(output.with_name(contract.TRIAL_STEPS_FILE))
    end = read(output.with_name(contract.TRIAL_END_FILE))
    receipt = read(output / contract.RECEIPT_FILE)
    steps, seconds = _count(timed, "steps") or _count(receipt, "steps"), _number(receipt, "seconds")
    average = seconds / steps if seconds and steps else None
    return Notes(
        steps=steps or 0,
        step_seconds=_number(timed, "stepSeconds") or average,
        memory=max(_count(timed, "memory") or 0, _count(end, "memory") or 0) or None,
        gpu_memory=_count(timed, "gpuMemory"),
        update=_count(receipt, "size"),
        data=read_text(output.with_name(contract.TRIAL_DATA_FILE)).splitlines(),
        facts=_parse_facts(read_text(output.with_name(contract.TRIAL_FACTS_FILE))),
        tail=_TORCHRUN_SUMMARY.split(str(end.get("tail", "")))[0].splitlines()[-_TAIL_LINES:],
    )


def _parse_facts(text: str) -> list[DataFacts] | None:
    *whole, _torn = text.split("\n")  # the task may have been stopped while it wrote a line
    try:
        return [DataFacts.from_json(line) for line in whole] or None
    except ValueError:  # a script may write anything there
        return None


def _parse(text: str) -> dict[str, Any]:
    try:
        document = json.loads(text)
    except RecursionError as error:
        raise ValueError("it is nested too deeply") from error
    if not isinstance(document, dict):
        raise ValueError("it is not a JSON object")
    return document


def _number(document: dict[str, Any], name: str) -> float | None:
    value = document.get(name)
    is_valid = isinstance(value, int | float) and 0 < value < 2**62
    return value if is_valid else None


def _count(document: dict[str, Any], name: str) -> int | None:
    return int(_number(document, name) or 0) or None
