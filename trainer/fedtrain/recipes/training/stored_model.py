"""Reads what the task's global model says about how its training began."""

import os
from pathlib import Path
from typing import Any

from fedtrain.contract import MOUNT, READING, ROOT_ENV, SCHEMA_FILE, find_reading
from fedtrain.files.adapter_config import BASE_CONFIG_FILE
from fedtrain.files.model_config import parse_object
from fedtrain.files.tensorfile import read_text
from fedtrain.participant.global_model import model_errors
from fedtrain.supervisor.task_reader import read_task


def read_global_file(*names: str) -> str | None:
    """The text of the first of these files that the global model has, if there is a model."""
    task = read_task()
    if task is None or task.model is None:
        return None
    folder = Path(os.environ.get(ROOT_ENV, MOUNT), task.model.path)
    with model_errors(task.model):
        return next((read_text(folder / name) for name in names if (folder / name).exists()), None)


def read_global_config() -> dict[str, Any]:
    """The config that the global model is exported with, or {} if there is none yet."""
    return parse_object(read_global_file(BASE_CONFIG_FILE, "config.json") or "")


def read_reading() -> int:
    """The `READING` with which the training began.

    A resident pod outlives its first global model, so call this when the process starts.
    """
    task = read_task()
    if task is None or task.model is None:
        return READING
    folder = Path(os.environ.get(ROOT_ENV, MOUNT), task.model.path)
    with model_errors(task.model):
        return find_reading(read_text(folder / SCHEMA_FILE))
