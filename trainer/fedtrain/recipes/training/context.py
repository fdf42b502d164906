"""What a recipe knows about its process's first task, and about that task's global model."""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedtrain.common import file_status
from fedtrain.contract import (
    HUB_ENV,
    MOUNT,
    READING,
    ROOT_ENV,
    SCHEMA_FILE,
    ParticipantTask,
    Role,
    find_lowest_reading,
    find_reading,
)
from fedtrain.files.adapter_config import BASE_CONFIG_FILE
from fedtrain.files.model_config import parse_object
from fedtrain.files.tensorfile import read_text
from fedtrain.participant.global_model import model_errors
from fedtrain.supervisor import trial_notes
from fedtrain.supervisor.task_reader import read_task, runs_local_only


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskContext:
    """A resident pod outlives its first global model, so read that model's files at the start.

    Attributes:
        task: The first task, or None outside a federation.
        is_local_only: Whether the process trains without noise in a training that has a budget.
        is_trial: Whether a site's owner tries the task, so that nothing of it leaves.
        is_resident: Whether the process may get further tasks.
        adapter: An exported adapter, whose layers the model gets instead of those of the settings.
    """

    task: ParticipantTask | None = None
    is_local_only: bool = False
    is_trial: bool = False
    is_resident: bool = False
    adapter: Path | None = None

    @property
    def has_budget(self) -> bool:
        """Whether the steps are those of DP-SGD."""
        return self.task is not None and self.task.budget is not None

    @property
    def is_private(self) -> bool:
        """Whether the training has a budget, so that no record may affect another or fail a task.

        A local-only task must also hold out and skip the same records as the private training does.
        """
        return self.has_budget or self.is_local_only

    @property
    def is_initial(self) -> bool:
        """Whether the task makes the initial model, and so has no records."""
        return self.task is not None and self.task.role is Role.INIT

    @property
    def has_global_model(self) -> bool:
        return self.task is not None and self.task.model is not None

    def read_global_file(self, *names: str) -> str | None:
        """The text of the first of these files that the global model has, if there is a model."""
        if self.task is None or self.task.model is None:
            return None
        folder = Path(os.environ.get(ROOT_ENV, MOUNT), self.task.model.path)
        with model_errors(self.task.model):
            files = (folder / name for name in names)
            return next((read_text(file) for file in files if file_status.exists(file)), None)

    def read_global_config(self) -> dict[str, Any]:
        """The config that the global model is exported with, or {} if there is none yet."""
        return parse_object(self.read_global_file(BASE_CONFIG_FILE, "config.json") or "")

    def read_trained_config(self) -> dict[str, Any]:
        """The base model's config as the exported adapter has it, or else the global model."""
        if self.adapter is None:
            return self.read_global_config()
        return parse_object(read_text(self.adapter / BASE_CONFIG_FILE))

    def read_reading(self) -> int:
        """The `READING` with which the training began."""
        if self.task is None or self.task.model is None:
            return READING
        folder = Path(os.environ.get(ROOT_ENV, MOUNT), self.task.model.path)
        with model_errors(self.task.model):
            return find_reading(read_text(folder / SCHEMA_FILE))

    def read_lowest_reading(self) -> int | None:
        """The lowest `READING` that may take part, if the initial model states one."""
        return find_lowest_reading(self.read_global_file(SCHEMA_FILE) or "{}")


def read_context() -> TaskContext:
    """Raises ContractError (BadTask)."""
    return TaskContext(
        task=read_task(),
        is_local_only=runs_local_only(),
        is_trial=trial_notes.is_trial(),
        is_resident=bool(os.environ.get(HUB_ENV)),
    )
