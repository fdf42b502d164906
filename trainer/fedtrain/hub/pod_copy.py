"""Keeps a pod's own copy of the training's folder, if the hub serves the exchange volume.

The copy has the volume's layout, so the rest of the SDK reads and publishes as it always does.
With a mounted volume, the functions do nothing. They raise FedtrainError. FEDTRAIN_COPIES has
`pods/<training>-<uid8>.<id>/` for each pod, and `bases/<digest>/`, which later pods use too. A pod
holds a shared lock in each folder that it uses, so that others can remove the rest.
"""

import fcntl
import json
import os
import shutil
import signal
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from fedtrain import contract
from fedtrain.common import file_status, locks
from fedtrain.contract import COPIES_ENV, ROOT_ENV, ParticipantTask, Receipt, Role
from fedtrain.errors import DataError, ExchangeError, raise_terminated
from fedtrain.files import base_model, publication
from fedtrain.hub import finished_update, spare_file
from fedtrain.log import log
lazy from fedtrain.hub.file_client import FileClient

_IN_USE, _TRANSFER = ".in-use", ".transfer"

_MODELS_OF_ROOM, _SPARE_BYTES = 10, 2**30
"""What a task may need besides its base model: two global models, an update, two checkpoints with
AdamW's moments and its state, and then some room for its tokens."""


@contextmanager
def hold(task: ParticipantTask) -> Iterator[None]:
    """Make the copy for a pod's first task, and name it in the environment."""
    with ExitStack() as held:
        if COPIES_ENV in os.environ:
            previous = signal.signal(signal.SIGTERM, raise_terminated)  # to end a wait for the hub
            held.callback(signal.signal, signal.SIGTERM, previous)
            _prepare(task, Path(os.environ[COPIES_ENV]), held)
        yield


def pull(task: ParticipantTask) -> None:
    """Copy a task's input, and its receipt if an earlier pod has finished the task. If the hub
    lacks the input, the task fails as it would on a mounted volume."""
    if COPIES_ENV not in os.environ:
        return
    client = FileClient(task.participant)
    needs_state = contract.strategy_info(task.strategy).control_variates
    with _lock(os.environ[ROOT_ENV]) as root:
        for folder in filter(None, (f"updates/{task.participant}", task.output, task.input)):
            client.download(folder, root / folder, with_state=needs_state)
        if task.role is Role.TRAIN:
            finished_update.take_over(task, root)


def push(task: ParticipantTask) -> None:
    """Send the hub what the task has published, if that is still in the copy."""
    if COPIES_ENV not in os.environ:
        return
    with _lock(os.environ[ROOT_ENV]) as root:
        receipt = root / task.output / contract.name_receipt(task.role)
        if not file_status.exists(receipt):
            return
        output = task.output
        if task.role is Role.TRAIN:
            output = finished_update.locate_output(task, Receipt.from_json(receipt.read_text()))
        sent = receipt.with_name(finished_update.SENT_RECEIPT)
        others = [file for file in receipt.parent.iterdir() if file not in (receipt, sent)]
        try:
            FileClient(task.participant).upload(output, [*others, receipt])
        except DataError:
            publication.remove(receipt.parent)  # or the next pod would send it again
            raise
        receipt.replace(sent)
        spare_file.keep(receipt.with_name(contract.UPDATE_FILE))


def discard_earlier(task: ParticipantTask) -> None:
    """Remove the files of a resident pod's earlier tasks, once all ranks have begun this one."""
    if COPIES_ENV not in os.environ:
        return
    with _lock(os.environ[ROOT_ENV]) as root:
        for folder in (*root.glob("global/*/*/"), *root.glob("updates/*/*/*/")):
            if folder.relative_to(root).as_posix() not in (task.input, task.output):
                for file in list(folder.glob(spare_file.MODEL_FILES)):
                    spare_file.keep(file)
                publication.remove(folder)


def _prepare(task: ParticipantTask, home: Path, held: ExitStack) -> None:
    training = contract.training_folder(task.training, task.uid)
    root = home / "pods" / f"{training}.{uuid.uuid4().hex}"
    os.environ[ROOT_ENV] = str(root)
    client = FileClient(task.participant)
    client.wait_for_contact()
    # Other trainings' pods need this lock too, so nothing waits for the hub while it is held.
    with _lock(home):
        held.callback(_tidy_up, root)  # after the lock has gone, because NFS keeps an open file
        unused = _use_folder(root, held)
        for other in unused:
            _tidy_up(other)
    if os.environ.get(contract.COPY_BASE_ENV):
        _prepare_base(task, client, home, held)
    with _lock(root):
        finished_update.record_inputs(root)
    pull(task)
    with _lock(home):
        for other in unused:
            if other.stem == training and _is_settled(finished_update.find_note(other), task):
                publication.remove(other)
        Path.home().joinpath(contract.COPIED_FILE).touch()


def _prepare_base(task: ParticipantTask, client: FileClient, home: Path, held: ExitStack) -> None:
    """Copy the base model. Those of other trainings stay while there is room."""
    manifest = task.input and client.read(f"{task.input}/{contract.MANIFEST_FILE}")
    digest = task.base or contract.parse_digest(json.loads(manifest or "{}").get("base_model"))
    name = digest[-16:] if digest else contract.training_folder(task.training, task.uid)
    base = home / "bases" / name
    model_bytes = client.measure(task.input) if task.input else 0
    needed = client.measure(contract.SERVED_BASE) + _MODELS_OF_ROOM * model_bytes + _SPARE_BYTES
    with _lock(home):
        unused = _use_folder(base, held)
        os.utime(base)
        needed -= sum(file.stat().st_size for file in base.rglob("*"))
        for other in sorted(unused, key=lambda folder: folder.stat().st_mtime):
            if shutil.disk_usage(home).free < needed:
                publication.remove(other)
    with _lock(base):
        _pull_base(client, base, digest)
    os.environ[contract.BASE_ENV] = str(base)


def _pull_base(client: FileClient, folder: Path, digest: str | None) -> None:
    client.download(contract.SERVED_BASE, folder, sync=True)
    names, scratch = list(base_model.walk_files(folder)), os.environ.get(contract.SCRATCH_ENV)
    # The script checks the digest too, with the hashes that this leaves on the scratch volume.
    if names and digest and scratch and base_model.compute_digest(folder, Path(scratch)) != digest:
        log("the copy of the base model has another digest; copying it again")
        for name in names:
            (folder / name).unlink()
        client.download(contract.SERVED_BASE, folder, sync=True)


def _is_settled(note: finished_update.Note | None, task: ParticipantTask) -> bool:
    """Whether an earlier pod's update is of no more use, now that `task` has been pulled."""
    if note is None or note.participant != task.participant:
        return False
    return note.round <= task.round and task.role.traits.runs_script


def _tidy_up(root: Path) -> None:
    """Remove a pod's copy. A finished update, or its receipt, stays for the task's next pod."""
    stays = finished_update.find_receipt(root) is not None
    try:
        publication.remove(root / contract.GLOBAL_FOLDER if stays else root)
    except OSError as error:
        log(f"the next pod will remove the rest of {root}: {error}")


def _use_folder(folder: Path, held: ExitStack) -> list[Path]:
    """Make a folder and mark it as used. Return those beside it that no pod uses."""
    publication.make_folder(folder)
    held.enter_context(locks.hold_lock(folder / _IN_USE, shared=True))
    unused = []
    for other in folder.parent.iterdir():
        # Its pod may be ending, and so removing it.
        with suppress(FileNotFoundError), locks.hold_lock(other / _IN_USE, waits=False) as is_free:
            if is_free:
                unused.append(other)
    return unused


@contextmanager
def _lock(place: str | Path) -> Iterator[Path]:
    """Be the only one to change a folder, and turn a failure of its disk into an ExchangeError."""
    try:
        publication.make_folder(folder := Path(place))
        with open(folder / _TRANSFER, "ab") as file, ExitStack() as held:
            locks.take_lock(file.fileno(), folder / _TRANSFER)
            held.callback(fcntl.flock, file, fcntl.LOCK_UN)  # a forked data loader keeps it open
            yield folder
    except OSError as error:
        reason = "ExchangeFull" if contract.is_disk_full(error) else "ExchangeNotWritable"
        raise ExchangeError(reason, f"cannot copy the training's files: {error}") from error
