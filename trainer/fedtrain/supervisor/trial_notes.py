"""Leaves notes for the agent while a task runs as a trial, for `fedtrain site check`.

The notes are files next to the task's output folder, which the agent deletes with it.
"""

import contextlib
import json
import os
import resource
import time
from collections.abc import Iterator
from pathlib import Path

from fedtrain.common import atomic
from fedtrain.common.job_log import read_max_rss
from fedtrain.contract import (
    MOUNT,
    ROOT_ENV,
    TRIAL_DATA_FILE,
    TRIAL_END_FILE,
    TRIAL_ENV,
    TRIAL_FACTS_FILE,
    TRIAL_STEPS_FILE,
    find_facts,
)
from fedtrain.supervisor.progress import read_gpu_peak
from fedtrain.supervisor.task_reader import read_task

_WRITE_INTERVAL = 0.5  # seconds; the agent may stop a trial at any step


def is_trial() -> bool:
    return bool(os.environ.get(TRIAL_ENV))


class StepTimer:
    """Times a rank's steps, except the first, which includes loading data and warming up."""

    def __init__(self) -> None:
        self._steps = 0
        self._first = self._last = 0.0
        self._written = -_WRITE_INTERVAL

    def tick(self) -> None:
        self._steps, self._last = self._steps + 1, time.monotonic()
        if self._steps == 1:
            self._first = self._last
        if self._last - self._written >= _WRITE_INTERVAL:
            self.write()

    def write(self) -> None:
        self._written = time.monotonic()
        notes: dict[str, float] = {
            "steps": self._steps,
            "memory": read_max_rss(resource.RUSAGE_SELF),
        }
        if self._steps > 1:
            notes["stepSeconds"] = (self._last - self._first) / (self._steps - 1)
        if (peak := read_gpu_peak()) is not None:
            notes["gpuMemory"] = peak
        with _notes_file(TRIAL_STEPS_FILE) as path:
            atomic.replace_file(path, json.dumps(notes))


def describe_data(line: str) -> None:
    """Add a line about the data, which may quote it, on rank 0."""
    if is_trial() and os.environ.get("RANK", "0") == "0":
        with _notes_file(TRIAL_DATA_FILE) as path, path.open("a", encoding="utf-8") as file:
            file.write(f"{line}\n")
        with _notes_file(TRIAL_FACTS_FILE) as path, path.open("a", encoding="utf-8") as file:
            file.write(f"{find_facts(line).to_json()}\n")


def record_end(tail: str) -> None:
    """Note the peak memory of the command's largest process, and the end of its standard error."""
    notes = {"memory": read_max_rss(resource.RUSAGE_CHILDREN), "tail": tail}
    with _notes_file(TRIAL_END_FILE) as path:
        atomic.replace_file(path, json.dumps(notes))


@contextlib.contextmanager
def _notes_file(name: str) -> Iterator[Path]:
    """Yield the path of a note. On a full disk, the task's own error says more than a note's."""
    task = read_task()
    assert task is not None, "a trial has a task"
    with contextlib.suppress(OSError):
        yield (Path(os.environ.get(ROOT_ENV, MOUNT)) / task.output).with_name(name)
