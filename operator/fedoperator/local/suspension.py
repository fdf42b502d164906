"""Keeps a local run suspended for as long as `fedtrain suspend` or its file says so."""

import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

from fedoperator.api.training import Training
from fedoperator.client import manifest
from fedoperator.common.errors import UsageError
from fedoperator.common.file_stamps import Stamp, read_stamp
from fedoperator.runtime import suspend_files
from fedoperator.runtime.run_directory import RunDir


class SuspensionWatcher:
    """Follows the commands, and spec.suspend in `file`, which was `in_file` at the start.

    Attributes:
        is_set_from_start: Whether the file has suspended the training since this run began. Such a
            run exits once all work has stopped, whereas any other waits to be resumed.
        warn: Prints a line for the user.
    """

    def __init__(self, folder: RunDir, file: Path | None, *, in_file: bool) -> None:
        self._folder = folder
        self._file = file
        self._stamp: Stamp = None
        self._in_file = self.is_set_from_start = in_file
        self.warn: Callable[[str], None] = print

    def apply_to(self, document: dict[str, Any], old: Training | None) -> dict[str, Any]:
        """The manifest with the spec.suspend that is in force for the training in the folder."""
        if old is None:
            return document
        suspend = old.spec.suspend if old.status.terminal else self._is_wanted()
        return {**document, "spec": {**document["spec"], "suspend": suspend}}

    def record(self) -> None:
        """Let `fedtrain resume` know whether the file would keep the training suspended."""
        suspend_files.record_manifest(self._folder, self._in_file)

    def poll(self) -> bool:
        """Whether the training should be suspended now."""
        if self._file is not None and (stamp := read_stamp(self._file)) not in (self._stamp, None):
            self._stamp = stamp
            self._read_file()
        return self._is_wanted()

    def update(self, training: Training) -> Training:
        """Return the training with the spec.suspend that is in force, and save it if it differs."""
        if training.status.terminal or (suspend := self.poll()) == training.spec.suspend:
            return training
        spec = training.spec.replace(suspend=suspend)
        edited = training.model_copy(update={"spec": spec, "generation": training.generation + 1})
        self._folder.write_training(edited)
        return edited

    def describe_resume(self) -> str:
        """What the user must do to resume the training."""
        steps = [f"set spec.suspend to false in {self._file or 'its file'}"] * self._in_file
        if suspend_files.read_request(self._folder):
            steps.append(f"run `fedtrain resume {shlex.quote(str(self._folder.root))}`")
        return " and ".join(steps)

    def _is_wanted(self) -> bool:
        return self._in_file or bool(suspend_files.read_request(self._folder))

    def _read_file(self) -> None:
        try:
            spec = manifest.load(str(self._file)).training.get("spec")
        except manifest.UnreadableError, UsageError:
            self.warn(f"{self._file} cannot be read now, so spec.suspend stays as it was")
            return
        value = spec.get("suspend") if isinstance(spec, dict) else self._in_file
        if value is not None and not isinstance(value, bool):
            self.warn(f"{self._file}: spec.suspend: {value!r:.40} has no effect; use true or false")
            return
        self._in_file = bool(value)
        self.is_set_from_start &= self._in_file
        self.record()
