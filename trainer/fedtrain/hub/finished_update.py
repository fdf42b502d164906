"""Lets a pod deliver the update that an earlier pod has finished, instead of training again.

An update belongs to its round and model, so it outlasts its attempt. But it keeps that attempt's
number, which its state, its line in the ledger, its masks and its signature all name.

It is sent only if the new pod would have made it from the same task, spec and data files, because
its owner may have erased records meanwhile. A note in the pod's copy has a digest of all three,
and never leaves the scratch volume. The receipt stays in the copy after the upload too, since the
pod may be stopped before the operator has heard from it.
"""

import hashlib
import json
import os
import stat
import uuid
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from fedtrain import contract
from fedtrain.common import atomic, file_status
from fedtrain.contract import RECEIPT_FILE, UPDATE_FILE, ParticipantTask, Receipt
from fedtrain.errors import DataError
from fedtrain.files import publication
from fedtrain.log import log
lazy from fedtrain.files import digest, modelfiles, tensorfile
lazy from fedtrain.hub.file_client import FileClient

SENT_RECEIPT = ".sent"
"""What the receipt is called once the hub has its update."""

_INPUTS_FILE, _NOTE_FILE = ".inputs", ".note"


@dataclass(frozen=True, slots=True, kw_only=True)
class Note:
    """The latest training task of a copy. `origin` is the digest of all that its update is from."""

    participant: str
    round: int
    attempt: int
    output: str
    origin: str


def record_inputs(root: Path) -> None:
    """Describe the spec and the data files of a new pod, before its script can read them."""
    if spec_hash := os.environ.get(contract.SPEC_HASH_ENV):
        places = {os.environ.get(name) for name in (contract.DATA_CLAIM_ENV, contract.DATA_ENV)}
        files = [_digest_listing(Path(place)) for place in sorted(filter(None, places))]
        (root / _INPUTS_FILE).write_text(json.dumps([spec_hash, files]))


def take_over(task: ParticipantTask, root: Path) -> None:
    """Begin a training task. If another copy has its update, send that, and put its receipt into
    this task's output, which makes the task done."""
    if not file_status.exists(root / _INPUTS_FILE):
        return
    note = _describe(task, (root / _INPUTS_FILE).read_text())
    if find_note(root) == note:  # another rank came first
        return
    atomic.replace_file(root / _NOTE_FILE, json.dumps(asdict(note)))
    if publication.read_receipt(root / task.output) is not None:
        return
    for earlier, receipt in _list_finished(task, root):
        if earlier.origin != note.origin:
            log(f"the task, spec or data files have changed since attempt {earlier.attempt}")
        elif text := _deliver(task, receipt):
            with publication.Publication(root / task.output) as new:
                new.commit(text)
            return


def _list_finished(task: ParticipantTask, root: Path) -> list[tuple[Note, Path]]:
    """The notes and receipts of the updates for this round in other copies, the newest first."""
    found = []
    for other in root.parent.glob(f"{root.stem}.*"):
        note, receipt = find_note(other), find_receipt(other)
        if other == root or note is None or receipt is None or note.attempt > task.attempt:
            continue
        if (note.participant, note.round) == (task.participant, task.round):
            found.append((note, receipt))
    return sorted(found, key=lambda pair: pair[0].attempt, reverse=True)


def find_note(root: Path) -> Note | None:
    """A copy's note, unless it has none, or a crash of its node has damaged it."""
    try:
        return Note(**json.loads((root / _NOTE_FILE).read_text()))
    except FileNotFoundError, NotADirectoryError, ValueError:
        return None


def find_receipt(root: Path) -> Path | None:
    """The receipt of a copy's finished update, whether or not that has been sent."""
    if (note := find_note(root)) is None:
        return None
    paths = (root / note.output / name for name in (RECEIPT_FILE, SENT_RECEIPT))
    return next(filter(file_status.exists, paths), None)


def locate_output(task: ParticipantTask, receipt: Receipt) -> str:
    """The folder in which the hub keeps an update."""
    return contract.output_folder(task.role, task.participant, task.round, receipt.attempt)


def _describe(task: ParticipantTask, inputs: str) -> Note:
    # Raising the deadline must not cost an update, but with a roster, all sign the same task.
    deadline = task.deadline if task.roster else None
    any_attempt = contract.encode_task(replace(task, attempt=1, output="", deadline=deadline))
    return Note(
        participant=task.participant,
        round=task.round,
        attempt=task.attempt,
        output=task.output,
        origin=hashlib.sha256(json.dumps([any_attempt, inputs]).encode()).hexdigest(),
    )


def _digest_listing(data: Path) -> str:
    """A digest of the name, size and time of a file, or of everything in a folder."""
    listing, seen, waiting = hashlib.sha256(), set(), [data]
    while waiting:
        path = waiting.pop()
        try:
            status = path.stat()
            facts: list[object] = [status.st_size, status.st_mtime_ns]
            # A link may lead to a folder that we have listed already, such as its own parent.
            if stat.S_ISDIR(status.st_mode) and (status.st_dev, status.st_ino) not in seen:
                seen.add((status.st_dev, status.st_ino))
                waiting += sorted(path.iterdir())
        except OSError as error:
            # A script can open files in a folder that cannot be listed, so those may have changed.
            facts = [uuid.uuid4().hex if os.access(path, os.X_OK) else error.errno]
        listing.update(json.dumps([str(path), facts]).encode())
    return listing.hexdigest()


def _deliver(task: ParticipantTask, path: Path) -> str | None:
    """Send the update with the receipt `path`, and return that if the round accepts the update."""
    client = FileClient(task.participant, patience=contract.FIRST_CONTACT_SECONDS)
    update = path.with_name(UPDATE_FILE)
    try:
        text = path.read_text()
        receipt = Receipt.from_json(text)
        output = locate_output(task, receipt)
        if file_status.exists(update):
            _check_digest(update, receipt)
            client.upload(output, [update, path])
        client.confirm(output, path)
    except (ValueError, DataError) as error:
        log(f"training again, because an earlier pod's update cannot be used: {error}")
        return None
    log(f"attempt {receipt.attempt} has finished this round, and the hub has its update")
    return text


def _check_digest(update: Path, receipt: Receipt) -> None:
    """A copy is not flushed, so a crash of its node may have damaged it. Raises ValueError."""
    with modelfiles.ModelFiles([tensorfile.TensorFile.open(update)]) as tensors:
        found = modelfiles.digest_model(tensors, digest.algorithm_of(receipt.digest or ""))
    if found != receipt.digest:
        raise ValueError("its digest is not that of its receipt")
