"""The record of how far a running task is, and the gate that decides what of it may leave.

The launcher of a participant's first pod publishes the record, as `FEDTRAIN_PROGRESS` says. A
script can write anything into it, so readers trust none of it, and no decision depends on it.
"""

import dataclasses
import enum
import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Self

from fedtrain.contract.roles import Role
from fedtrain.contract.tasks import ParticipantTask, format_task_id, parse_task_id, task_id

PROGRESS_PORT = 7449
"""Port on which a participant's first pod serves its record of progress over HTTP."""

PROGRESS_PATH = "/progress"
"""Path at which the operator asks for it."""

PROGRESS_LIMIT = 1024
"""Longest record, in bytes."""


class Stage(enum.StrEnum):
    """What a task is doing. RUNNING is all that is known, or all that may be told."""

    RUNNING = "Running"
    LOADING = "Loading"
    READING = "ReadingData"
    TRAINING = "Training"
    EVALUATING = "Evaluating"
    UPLOADING = "Uploading"


SPEED_UNITS = ("Tokens", "Records", "Steps")

_LARGEST = {"step": 10**12, "total": 10**12, "gpu_memory": 2**50}
_LARGEST |= {"loss": 10**30, "speed": 10**12, "seconds_left": 10**8, "seconds_idle": 10**8}
_INTEGERS = ("step", "total", "gpu_memory")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgressRecord:
    """How far a task is. Times count from the moment of reading, because clocks differ.

    Attributes:
        uid, task: the training's UID and the `task_id`.
        stage: Loading, ReadingData, Training, Evaluating, Uploading or Running.
        step, total: optimizer steps in the stage TRAINING, and records in other stages.
        loss: the mean training loss of the last few steps.
        speed, unit: so many Tokens, Records or Steps a second, over all ranks.
        gpu_memory: the most bytes that the first rank's process has reserved on its GPU.
        seconds_left: until the stage is expected to end.
        seconds_idle: since the task last advanced.
    """

    uid: str
    task: str
    stage: Stage = Stage.RUNNING
    step: int | None = None
    total: int | None = None
    loss: float | None = None
    speed: float | None = None
    unit: str | None = None
    gpu_memory: int | None = None
    seconds_left: float | None = None
    seconds_idle: float | None = None

    def after(self, seconds: float) -> Self:
        """The record as it reads `seconds` later."""
        left, idle = self.seconds_left, self.seconds_idle
        return replace(
            self,
            seconds_left=None if left is None else max(0.0, left - seconds),
            seconds_idle=None if idle is None else idle + seconds,
        )

    def to_document(self) -> dict[str, Any]:
        values = ((field.name, getattr(self, field.name)) for field in dataclasses.fields(self))
        return {name: value for name, value in values if value is not None}

    def to_json(self) -> str:
        return json.dumps(self.to_document())

    @classmethod
    def from_document(cls, document: object) -> Self:
        """Read untrusted JSON, without the numbers that make no sense. Raises ValueError."""
        if not isinstance(document, Mapping):
            raise ValueError("the record of progress is not a mapping")
        uid, task, stage = (document.get(name) for name in ("uid", "task", "stage"))
        if not (isinstance(uid, str) and isinstance(task, str) and len(uid + task) <= 256):
            raise ValueError("the record of progress names no task")
        numbers = {name: _read_number(name, document.get(name)) for name in _LARGEST}
        unit = document.get("unit") if document.get("unit") in SPEED_UNITS else None
        if unit is None or numbers["speed"] is None:
            unit = numbers["speed"] = None
        if numbers["step"] is None or numbers["step"] > (numbers["total"] or 0):
            numbers["total"] = None
        return cls(
            uid=uid,
            task=format_task_id(*parse_task_id(task)),
            stage=Stage(stage) if stage in tuple(Stage) else Stage.RUNNING,
            unit=unit,
            **numbers,
        )

    @classmethod
    def from_json(cls, text: str | bytes) -> Self:
        """Like `from_document`, for at most `PROGRESS_LIMIT` bytes."""
        if len(text) > PROGRESS_LIMIT:
            raise ValueError(f"the record of progress has more than {PROGRESS_LIMIT} bytes")
        try:
            return cls.from_document(json.loads(text))
        except RecursionError:
            raise ValueError("the record of progress is nested too deeply") from None


def restrict_progress(
    record: ProgressRecord, task: ParticipantTask, *, allows_loss: bool = True
) -> ProgressRecord:
    """What the coordinator may learn of a task's record.

    With a privacy budget that is only that the task runs, in every role, because steps and times
    reveal the sample. The loss leaves only for an update that the coordinator can read anyway, and
    at a site only if its owner `allows_loss`.
    """
    bare = ProgressRecord(uid=task.uid, task=task_id(task))
    if task.budget is not None:
        return bare
    has_loss = allows_loss and task.role is Role.TRAIN and task.sealing is None
    return replace(record, uid=bare.uid, task=bare.task, loss=record.loss if has_loss else None)


def progress_file(role: Role, *, for_owner: bool = False) -> str:
    """The file for a task's record, in the folder that `FEDTRAIN_PROGRESS` names. A site also gets
    the whole record, `for_owner`."""
    return f".progress-{role}{'-own' if for_owner else ''}.json"


def _read_number(name: str, value: Any) -> Any:
    """Four digits are enough to watch, and leave a script little room to send anything else."""
    smallest = -_LARGEST[name] if name == "loss" else 0
    if type(value) not in (int, float) or not smallest <= value <= _LARGEST[name]:
        return None
    return int(value) if name in _INTEGERS else float(f"{value:.4g}")
