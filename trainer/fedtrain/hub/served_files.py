"""What a participant may read and write when the hub serves the exchange volume.

It reads the base model, global models, a key holder's set, and its own token and receipts, but no
update and no masked sum. It writes only the output of a task that the operator is waiting for,
within the limits that the gateway applies to sites. Those bound an update by the model's size. An
initial model may take half of the free space, because a round needs at least as much again.
"""

import json
import os
import re
import shutil
import threading
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from fedtrain import contract
from fedtrain.common import file_status
from fedtrain.contract import ParticipantTask, Role, UploadRefused
from fedtrain.files import base_model, page_cache, publication

_PATH = re.compile(r"(base|global/\d+/[-\w]+|updates/[-\w]+(?:/\d+/[-\w]+)?)/(.*)", re.ASCII)
_SYNC_BYTES = 64 * 2**20
"""An upload is flushed this often, so that its last flush cannot outlast the client's patience."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServedFiles:
    """A training's folder `root`, as its participants see it.

    Attributes:
        open_tasks: the file in which the hub lists the ids of the participants' unfinished tasks.
        base, base_claim: the base model's folder, and the one that its links may not leave.
    """

    root: Path
    uid: str
    open_tasks: Path
    base: Path
    base_claim: Path
    locks: dict[str, threading.Lock] = field(default_factory=lambda: defaultdict(threading.Lock))

    def find(self, participant: str, path: str) -> tuple[dict[str, Path], str]:
        """The files that the participant may read in the folder of `path`, and the rest of `path`.
        Raises PermissionError for a link, and FileNotFoundError."""
        if (match := _PATH.fullmatch(path)) is None:
            raise FileNotFoundError(path)
        if match[1] == contract.SERVED_BASE:
            folder, bound = self.base, self.base_claim.resolve()
            names = list(base_model.walk_files(folder))
        else:
            folder = bound = self.root.resolve() / match[1]
            publication.refresh_path(folder)
            names = [n for n in os.listdir(folder) if _is_readable(participant, match[1], n)]
        if not names:
            raise FileNotFoundError(path)
        files = {name: (folder / name).resolve() for name in names}
        for name, file in files.items():
            # The hub also mounts all updates and keys, to which a link could lead.
            if not (file.is_relative_to(bound) and file_status.is_file(file)):
                raise PermissionError(f"{name} is a link to nothing, or to another volume")
        return files, match[2]

    def find_task(self, participant: str, output: str) -> ParticipantTask | None:
        """The participant's task with this output, unless the operator has withdrawn that, or has
        yet to tell this hub about it. Raises UploadRefused if its update has been rejected."""
        digits = re.search(r"[1-9][0-9]{0,8}$", output)
        attempt = int(digits[0]) if digits else 0
        for (role, number), attempts in self._list_open(participant).items():
            if contract.output_folder(role, participant, number, attempt) != output:
                continue
            if role is Role.TRAIN and attempt < attempts.start:
                raise UploadRefused("UpdateRejected", f"the round has rejected attempt {attempt}")
            if attempt in attempts:
                return ParticipantTask(
                    role=role,
                    training="",
                    uid=self.uid,
                    round=number,
                    participant=participant,
                    attempt=attempt,
                    output=output,
                )
        return None

    def _list_open(self, participant: str) -> dict[tuple[Role, int], range]:
        """For each role and round, the attempts whose output the operator accepts."""
        listed = defaultdict(list)
        for task_id in json.loads(self.open_tasks.read_bytes()):
            role, number, name, attempt = contract.parse_task_id(task_id)
            if name == participant:
                listed[role, number].append(attempt)
        return {task: range(min(some), max(some) + 1) for task, some in listed.items()}

    def receive(self, task: ParticipantTask, name: str, size: int, blocks: Iterable[bytes]) -> None:
        """Store a file of a task's output. The receipt comes last, and publishes the output.
        Raises UploadRefused and OSError."""
        receipt = contract.name_receipt(task.role)
        # With one upload at a time, a participant has no files on the volume but those we check.
        with self.locks[task.participant]:
            if publication.read_receipt(self.root / task.output, receipt) is not None:
                return
            attempts = self._list_open(task.participant).get((task.role, task.round), ())
            later = (self._locate(task, one) for one in attempts if one > task.attempt)
            if any(file_status.exists(folder) for folders in later for folder in folders):
                raise UploadRefused("UpdateReplaced", "a later attempt has made its own update")
            # Only a task's latest output counts, and some failures are retried without limit.
            for attempt in range(1, task.attempt):
                for folder in self._locate(task, attempt):
                    publication.remove(folder)
            output, staging = self._locate(task, task.attempt)
            publication.make_folder(staging)
            if name != receipt:
                contract.check_upload(task.role, name, size, self._measure_model())
                contract.check_file_count(staging, name)
                if task.role is Role.INIT:
                    _check_room(staging / name, size)
                _write(staging / name, blocks)
                return
            if size > contract.RECEIPT_SIZE_LIMIT:
                raise UploadRefused("FileTooLarge", f"{name} has {size} bytes")
            text = b"".join(blocks).decode(errors="replace")
            if missing := contract.list_incomplete(task, text, staging):
                raise UploadRefused("OutputIncomplete", f"incomplete files: {missing}")
            (staging / receipt).unlink(missing_ok=True)  # of a hub that was killed
            new = publication.Publication(output, receipt)
            new.path = staging
            new.commit(text)

    def _locate(self, task: ParticipantTask, attempt: int) -> tuple[Path, Path]:
        """The folder of an attempt's output, and the one in which it arrives."""
        output = self.root / contract.output_folder(
            task.role, task.participant, task.round, attempt
        )
        return output, output.with_name(f"{contract.TEMPORARY_PREFIX}{output.name}-upload")

    def _measure_model(self) -> int:
        folders = self.root.glob("global/*/[0-9]*/")
        sizes = (sum(f.stat().st_size for f in one.glob("model*.safetensors")) for one in folders)
        return max(sizes, default=0)


def _is_readable(participant: str, folder: str, name: str) -> bool:
    kind, second, *rest = folder.split("/")
    if kind != contract.GLOBAL_FOLDER:
        own = (contract.HUB_FILE, contract.RECEIPT_FILE, *contract.COUNTS_FILES)
        return second == participant and name in own
    if rest[0].startswith(contract.GATHERED_LABEL):
        return name in (contract.SCHEMA_FILE, contract.SET_FILE)
    return contract.is_model_file(name)


def _check_room(path: Path, size: int) -> None:
    path.unlink(missing_ok=True)  # of a broken upload
    stored = sum(file.stat().st_size for file in path.parent.iterdir())
    if stored + size > shutil.disk_usage(path.parent).free - size:
        message = "the initial model would fill over half of the exchange volume; enlarge its claim"
        raise UploadRefused("FileTooLarge", message)


def _write(path: Path, blocks: Iterable[bytes]) -> None:
    path.unlink(missing_ok=True)  # a hub that is being replaced may still write to that file
    with open(path, "xb") as file:
        for block in blocks:
            file.write(block)
            if file.tell() % _SYNC_BYTES < len(block):
                publication.sync(file)
            elif file.tell() % contract.TILE_BYTES < len(block):
                page_cache.start_writeback(file.fileno(), 0, 0)
        file.flush()
        publication.sync(file)
