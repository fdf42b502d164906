"""Stages the outputs that sites upload: updates, evaluations and initial models.

An output arrives in a temporary folder beside its destination. Its receipt comes last, and then one
rename publishes the folder, as for pods. The aggregator removes folders that are never published.
Every method may block on the disk.
"""

import hashlib
import os
import re
import shutil
import time
from dataclasses import dataclass
from io import FileIO
from pathlib import Path
from typing import Any

from fedoperator.protocol.offers import Offer
from fedoperator.sites.gateway.errors import RequestError, unknown_folder_error
from fedtrain import contract
from fedtrain.common import file_status, locks
from fedtrain.common.atomic import replace_file, sync_folder

MAX_FOLDERS = 4
"""Staging folders per task. An agent asks for another if it missed the name of the last one."""


@dataclass(frozen=True, slots=True)
class StagedOutput:
    """The output of one task; `root` is the training's folder on the exchange volume."""

    root: Path
    offer: Offer

    def read_published_receipt(self) -> str | None:
        """The receipt of the published output, or None if no output is published yet."""
        locks.refresh_folder(self._destination)
        try:
            return (self._destination / self.offer.receipt_name).read_text()
        except FileNotFoundError:
            return None

    def read_result(self, receipt: str) -> dict[str, Any]:
        """The result of the published output, as a pod would report it."""
        return contract.parse_result(self.offer.task.role, receipt, self._destination)

    def create_folder(self) -> str:
        """Make a temporary folder, and return its name, which holds the time in nanoseconds."""
        self._destination.parent.mkdir(parents=True, exist_ok=True)
        oldest_first = sorted(self._destination.parent.glob(f"{self._prefix}{self._id_hash}*"))
        for folder in oldest_first[: 1 - MAX_FOLDERS]:
            shutil.rmtree(folder)
        name = f"{self._id_hash}{time.time_ns():016x}"
        self._staging_path(name).mkdir()
        return name

    def open_file(self, folder: str, file: str) -> FileIO:
        """Open a file of the output for writing. Raises RequestError and UploadRefused."""
        path = self._find_folder(folder) / file
        contract.check_file_count(path.parent, file)
        flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
        return FileIO(os.open(path, flags, 0o660), "w")

    def publish(self, folder: str, text: str) -> str:
        """Publish the output with the receipt `text`, and return the published receipt. If two
        agents send the same output, the first receipt wins. Raises as `open_file` does."""
        if (first := self.read_published_receipt()) is not None:
            return first
        temporary = self._find_folder(folder)
        if missing := contract.list_incomplete(self.offer.task, text, temporary):
            message = f"incomplete files: {', '.join(missing)[:200]}; send them again"
            raise RequestError(409, "OutputIncomplete", message, missing)
        # Two requests may be publishing the same folder.
        replace_file(temporary / self.offer.receipt_name, text, durable=True)
        try:
            # This fails if the output is already published: a rename replaces only empty folders.
            temporary.rename(self._destination)
        except OSError:
            if (first := self.read_published_receipt()) is None:
                raise
            return first
        sync_folder(self._destination.parent)
        return text

    @property
    def _destination(self) -> Path:
        return self.root / self.offer.task.output

    @property
    def _prefix(self) -> str:
        return contract.TEMPORARY_PREFIX + self.offer.task.role.traits.label

    @property
    def _id_hash(self) -> str:
        """A hash of the task's id, with which the names of its temporary folders begin."""
        return hashlib.sha256(self.offer.id.encode()).hexdigest()[:16]

    def _staging_path(self, name: str) -> Path:
        return self._destination.parent / f"{self._prefix}{name}"

    def _find_folder(self, name: str) -> Path:
        """The temporary folder `name` of this task. Raises RequestError."""
        folder = self._staging_path(name)
        if not re.fullmatch(f"{self._id_hash}[0-9a-f]{{16}}", name) or not file_status.is_dir(
            folder
        ):
            raise unknown_folder_error()
        return folder
