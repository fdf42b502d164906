"""Notes how far the first rank is, beside its heartbeat, for `fedtrain.launch` to publish.

In the folder of FEDTRAIN_OUTCOME, `task` has the current task, and `progress` its `ProgressRecord`
and when that was taken. A step only changes attributes. The record is written at each new stage and
at most once a second, in place, because replacing a file can take milliseconds.
"""

import contextlib
import json
import os
import sys
import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from fedtrain.common import atomic
from fedtrain.contract import (
    OUTCOME_ENV,
    PROGRESS_LIMIT,
    ParticipantTask,
    ProgressRecord,
    Role,
    Stage,
    decode_task,
    encode_task,
    task_id,
)
from fedtrain.log import log
from fedtrain.supervisor.heartbeat import read_beats

WRITE_INTERVAL = 1.0
LOSS_STEPS = 10
"""The number of last steps whose mean loss is shown. At most a hundred steps a second count."""

SPEED_SECONDS = 300.0
"""Speed and time left follow the steps of this many last seconds."""

_TASK_FILE, _RECORD_FILE = "task", "progress"


@dataclass(frozen=True, slots=True)
class _Mark:
    """A moment of a stage, with the steps and the tokens or records up to it."""

    at: float
    step: int
    amount: float


class _StageMeter:
    """Measures one stage. Its first step starts the clock, because that includes warming up."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.step: int | None = None
        self.total: int | None = None
        self.seconds_left: float | None = None
        self.is_reported = False
        """Whether the script reports its steps, so that calls of `rnd.step` no longer count."""
        self.losses: deque[Any] = deque(maxlen=LOSS_STEPS)
        self.loss_at = 0.0
        self.unit = "Steps" if stage is Stage.TRAINING else "Records"
        self.amount = 0.0
        self.marks: deque[_Mark] = deque()

    def mark(self, now: float) -> None:
        if not self.step:
            return
        if self.marks and self.step < self.marks[-1].step:  # the script counts each epoch apart
            self.marks.clear()
        self.marks.append(_Mark(now, self.step, self.amount))
        while len(self.marks) > 2 and now - self.marks[1].at > SPEED_SECONDS:
            self.marks.popleft()

    def measure(self) -> tuple[float | None, float | None]:
        """The speed in `unit`, and the seconds of a step."""
        if len(self.marks) < 2:
            return None, None
        first, last = self.marks[0], self.marks[-1]
        steps, seconds = last.step - first.step, last.at - first.at
        if steps <= 0 or seconds <= 0:
            return None, None
        return (last.amount - first.amount if self.amount else steps) / seconds, seconds / steps


class Tracker:
    """The progress of this process. It notes nothing before `begin`, and on other ranks."""

    def __init__(self) -> None:
        self._task: ParticipantTask | None = None
        self._path: Path | None = None
        self._meter = _StageMeter(Stage.LOADING)
        self._lap = 0, 1
        self._written_at = 0.0

    def begin(self, task: ParticipantTask, rank: int) -> None:
        prefix = os.environ.get(OUTCOME_ENV)
        self._path = Path(prefix).with_name(_RECORD_FILE) if prefix and rank == 0 else None
        self._task, self._lap = task, (0, 1)
        if self._path is not None:
            with self._giving_up():
                atomic.replace_file(self._path.with_name(_TASK_FILE), encode_task(task))
        self.enter(Stage.LOADING)

    def set_lap(self, done: int, laps: int) -> None:
        """Count the training of a task that has several rounds as one, of which `done` are over."""
        self._lap = done, laps

    def enter(self, stage: Stage) -> None:
        self._meter = _StageMeter(stage)
        self._write(time.monotonic())

    def finish_training(self) -> None:
        """Note that the model is being published, unless it stays for a further round."""
        if self._task is not None and self._task.role is not Role.ALONE:
            self.enter(Stage.UPLOADING)

    @contextlib.contextmanager
    def interrupt(self, stage: Stage) -> Iterator[None]:
        """Be in `stage` within the block, and then in the stage before it again."""
        before = self._meter
        self.enter(stage)
        try:
            yield
        finally:
            self._meter = before
            self._write(time.monotonic())

    def count_step(self, step: int) -> None:
        """Note a call of `rnd.step`."""
        if not self._meter.is_reported:
            self._advance(step, time.monotonic())

    def report(
        self,
        step: int,
        total: int | None = None,
        *,
        loss: Any = None,
        records: float | None = None,
        tokens: float | None = None,
        seconds_left: float | None = None,
    ) -> None:
        """See `Round.report`. seconds_left: for a stage that a clock ends, in place of `total`."""
        meter, now = self._meter, time.monotonic()
        if not meter.is_reported:
            meter.is_reported = True
            meter.marks.clear()
        meter.total, meter.seconds_left = total, seconds_left
        if loss is not None and now - meter.loss_at >= WRITE_INTERVAL / 100:
            # Reading a tensor now would make every step wait for the GPU.
            meter.loss_at = now
            meter.losses.append(loss.detach() if hasattr(loss, "detach") else loss)
        if tokens is not None:
            meter.unit, meter.amount = "Tokens", meter.amount + tokens
        elif records is not None:
            meter.unit, meter.amount = "Records", meter.amount + records
        self._advance(step, now)

    def _advance(self, step: int, now: float) -> None:
        meter = self._meter
        meter.step = step
        if now - self._written_at >= WRITE_INTERVAL or not meter.marks:
            meter.mark(now)
            self._write(now)

    def _write(self, now: float) -> None:
        self._written_at = now
        if self._task is None or self._path is None:
            return
        with self._giving_up():
            note = json.dumps({"record": self._build_record(self._task).to_document(), "at": now})
            with open(os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600), "wb", 0) as file:
                file.write(note.encode().ljust(PROGRESS_LIMIT))

    @contextlib.contextmanager
    def _giving_up(self) -> Iterator[None]:
        """Note nothing more of this task if the block fails, because training matters more."""
        try:
            yield
        except (OSError, RuntimeError, TypeError, ValueError) as error:
            # Only the kind of the error is logged, because its text may quote a loss.
            log(f"no more progress is shown for this task, because of a {type(error).__name__}")
            self._path = None

    def _build_record(self, task: ParticipantTask) -> ProgressRecord:
        meter = self._meter
        step, total, left = meter.step, meter.total, meter.seconds_left
        done, laps = self._lap if meter.stage is Stage.TRAINING else (0, 1)
        speed, each = meter.measure()
        if step is not None and total is not None:
            step, total = done * total + step, laps * total
            left = None if each is None else (total - step) * each
        elif laps > 1:
            left = None
        loss = sum(map(float, meter.losses)) / len(meter.losses) if meter.losses else None
        return ProgressRecord(
            uid=task.uid,
            task=task_id(task),
            stage=meter.stage,
            step=step,
            total=total,
            loss=loss,
            speed=None if speed is None else float(speed),
            unit=meter.unit,
            gpu_memory=read_gpu_peak(),
            seconds_left=left,
        )


tracker = Tracker()
"""The one tracker of this process."""


def read_gpu_peak() -> int | None:
    """The most bytes that this process has reserved on its GPU, if it uses one."""
    torch = sys.modules.get("torch")
    if torch is None or not torch.cuda.is_initialized():
        return None
    return int(torch.cuda.max_memory_reserved())


def read_progress(prefix: Path, first: ParticipantTask) -> tuple[ParticipantTask, ProgressRecord]:
    """The task that the command is doing and its whole record, as of now. It began with `first`."""
    beats, now = read_beats(prefix).values(), time.monotonic()
    try:
        note = json.loads(_read_steadily(prefix.with_name(_RECORD_FILE)))
        record, at = ProgressRecord.from_document(note["record"]), float(note["at"])
        task = decode_task(prefix.with_name(_TASK_FILE).read_text())
        if not isinstance(task, ParticipantTask):
            raise ValueError("the task is not a participant's")
    except OSError, ValueError, KeyError, TypeError:
        # The script has not reached `rounds`, or it has a fedtrain that notes no progress.
        stage = Stage.RUNNING if beats else Stage.LOADING
        return first, ProgressRecord(uid=first.uid, task=task_id(first), stage=stage)
    if record.task != task_id(task):  # the next task has just begun
        return task, ProgressRecord(uid=task.uid, task=task_id(task), stage=Stage.LOADING)
    idle = now - max([at, *(beat.at for beat in beats)])
    return task, replace(record.after(now - at), seconds_idle=max(0.0, idle))


def _read_steadily(path: Path) -> bytes:
    """Read a file again if it was being written meanwhile."""
    first, second = path.read_bytes(), path.read_bytes()
    return first if first == second else path.read_bytes()
