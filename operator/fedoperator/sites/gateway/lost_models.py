"""Tells the operator about a global model that is gone. Sites cannot, because the gateway does not
offer them a task without its model."""

import threading
import time
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path

from fedoperator.protocol.offers import Progress
from fedoperator.rounds.observed import GLOBAL_MODEL_LOST
from fedoperator.sites.gateway.model_files import may_reappear
from fedoperator.sites.gateway.task_store import SiteTask
from fedtrain.common import file_status, locks
from fedtrain.contract import MANIFEST_FILE, ParticipantTask, training_folder


class LostModels:
    """A model counts as lost after `patience`, because a network volume may show it late."""

    def __init__(self, exchange: Path, patience: timedelta) -> None:
        self._exchange = exchange
        self._patience = patience.total_seconds()
        self._missing_since: dict[Path, float] = {}
        self._thread: threading.Thread | None = None

    def start_check(self, tasks: Sequence[SiteTask]) -> None:
        """Look for the models of the tasks that have not started. A volume can hang, so that takes
        a thread, for which neither the gateway's work nor its exit waits."""
        if tasks and (self._thread is None or not self._thread.is_alive()):
            self._thread = threading.Thread(target=self._check, args=(tasks,), daemon=True)
            self._thread.start()

    def _is_missing(self, folder: Path, task: ParticipantTask) -> bool:
        try:
            locks.refresh_folder(folder)
            return not file_status.exists(folder / MANIFEST_FILE) and may_reappear(
                task, self._exchange
            )
        except OSError:  # a stale mount loses the model as well, and the task's hold says so
            return True

    def _check(self, tasks: Sequence[SiteTask]) -> None:
        waiting = (task.offer.task for task in tasks if task.progress.state == "Pending")
        readers = {self._locate(task): task for task in waiting}
        now, missing = time.monotonic(), {}
        for folder, task in readers.items():
            if task.model is not None and self._is_missing(folder, task):
                missing[folder] = self._missing_since.get(folder, now)
        self._missing_since = missing

    def review(self, task: SiteTask) -> Progress:
        """A task's progress, which is on hold for as long as its model is lost."""
        progress, model = task.progress, task.offer.task.model
        is_held = progress.reason == GLOBAL_MODEL_LOST
        since = self._missing_since.get(self._locate(task.offer.task))
        if model is None or since is None or progress.state != "Pending":
            return progress.without_hold() if is_held and progress.own is not None else progress
        if is_held or time.monotonic() - since < self._patience:
            return progress
        return progress.with_hold(GLOBAL_MODEL_LOST, f"the gateway cannot find {model.path}")

    def _locate(self, task: ParticipantTask) -> Path:
        folder = self._exchange / training_folder(task.training, task.uid)
        return folder / task.model.path if task.model is not None else folder
