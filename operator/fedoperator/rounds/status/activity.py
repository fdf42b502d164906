"""Says how far a training's tasks are, and when it will end. `decide` never depends on this."""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta

from fedoperator.api.activity import MAX_TASKS, STARTING, Activity, TaskActivity
from fedoperator.api.base import truncate_time
from fedoperator.api.round import FederatedRound
from fedoperator.api.status import TrainingStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training
from fedoperator.rounds.observed import SITE_AWAY, UPLOADING, AttemptKey
from fedoperator.rounds.status import expected_end
from fedtrain.contract import ProgressRecord, Role, Stage, format_task_id

STATUS_INTERVAL = timedelta(seconds=30)
"""Shortest time from any write of a status on a cluster to a write for progress alone."""

KEPT_SECONDS = 90.0
"""How long the last record of a task is shown if no further one arrives."""

Records = Mapping[str, ProgressRecord]
"""The records of one training by task id, with their times as of now."""


def list_latest(*versions: Iterable[FederatedRound]) -> list[FederatedRound]:
    """The last two rounds in order, each from the last of `versions` that has it."""
    by_number = {rnd.spec.round: rnd for rounds in versions for rnd in rounds}
    return [by_number[number] for number in sorted(by_number)[-2:]]


def list_running(rounds: Sequence[FederatedRound]) -> Iterator[tuple[AttemptKey, TaskStatus]]:
    """The tasks that may have a record of progress."""
    for key, task in _list_live(rounds):
        if task.state == "Running" and key.participant and key.role.traits.runs_script:
            yield key, task


def format_key(key: AttemptKey) -> str:
    return format_task_id(key.role, key.round, key.participant, key.attempt)


def build(
    training: Training, rounds: Sequence[FederatedRound], records: Records, now: datetime
) -> Activity | None:
    """The activity with all of its tasks, or None if nothing can be running.

    Args:
        rounds: the last rounds, in order.
    """
    status, now = training.status, truncate_time(now)
    if status.terminal or status.phase == "Suspended" or not rounds:
        return None
    if training.spec.budget is not None:  # anything in a record would have bypassed the gate
        records = {}
    tasks = [describe_task(k, t, records.get(format_key(k)), now) for k, t in _list_live(rounds)]
    tasks.sort(key=_rank_slowest)
    current = rounds[-1]
    seconds = expected_end.average_rounds(status.activity, rounds)
    round_end = end = None
    if status.phase != "Blocked" and status.output is None and not _is_in_doubt(current, tasks):
        round_end = expected_end.expect_round_end(training.spec, rounds, tasks, seconds, now)
    if round_end is not None:
        end = expected_end.expect_last_end(training.spec, current, seconds, round_end)
    old = status.activity or Activity(updated_at=now)
    built = Activity.model_construct(
        updated_at=now,
        summary=summarize(tasks[0]) if tasks else "",
        left="" if end is None else format_left((end - now).total_seconds()),
        round=current.spec.round,
        round_seconds=seconds,
        round_ends_at=round_end and truncate_time(round_end),
        ends_at=end and truncate_time(end),
        training_seconds=expected_end.measure_training(old.training_seconds, rounds),
        evaluation_seconds=expected_end.measure_evaluation(old.evaluation_seconds, rounds),
        tasks=tasks,
    )
    if status.phase == "Blocked" or status.output is not None:
        return built
    finish = expected_end.expect_finish(training.effective_spec, current, built)
    # An end that has come says nothing, and would change with every refresh.
    return built.replace(finishes_at=truncate_time(finish)) if finish and finish > now else built


def merge(
    stored: TrainingStatus,
    planned: TrainingStatus,
    new: Activity | None,
    interval: timedelta = STATUS_INTERVAL,
) -> TrainingStatus:
    """The `planned` status, with the `new` activity if that needs no write of its own or is due."""
    old = stored.activity
    new = new and new.replace(tasks=new.tasks[:MAX_TASKS])
    if new is None or planned.to_dict() != stored.to_dict() or is_due(old, new, interval):
        return planned.replace(activity=new)
    return planned


def is_due(old: Activity | None, new: Activity, interval: timedelta = STATUS_INTERVAL) -> bool:
    """Whether the activity is worth a write of its own."""
    if old is None:  # an older CRD drops it from every write
        return False
    has_news = new.replace(updated_at=old.updated_at, tasks=new.tasks[:MAX_TASKS]) != old
    return has_news and abs(new.updated_at - old.updated_at) >= interval


def format_left(seconds: float) -> str:
    """A time to wait, as short as kubectl's ages: `40s`, `12m`, `3h5m` or `2d4h`."""
    if seconds < 90:
        return f"{max(0, math.ceil(seconds))}s"
    hours, minutes = divmod(round(seconds / 60), 60)
    if hours >= 48:
        return f"{hours // 24}d{hours % 24}h"
    return f"{hours}h{minutes}m" if hours else f"{minutes}m"


def describe_task(
    key: AttemptKey, task: TaskStatus, record: ProgressRecord | None, now: datetime
) -> TaskActivity:
    """A live task, with the figures of its `record`."""
    bare = TaskActivity(
        name=key.participant,
        role=str(key.role),
        round=key.round,
        attempt=key.attempt,
        stage=STARTING if task.state == "Invited" else str(Stage.RUNNING),
        started_at=task.started_at if task.state == "Running" else None,
    )
    if task.state == "Running" and task.reason == UPLOADING:
        return bare.replace(stage=str(Stage.UPLOADING))
    if record is None or task.state != "Running" or task.reason == SITE_AWAY:
        return bare
    return describe_record(key, record, now).replace(started_at=bare.started_at)


def describe_record(key: AttemptKey, record: ProgressRecord, now: datetime) -> TaskActivity:
    """A running task, of which only its `record` is known."""

    def shift(seconds: float) -> datetime:
        return (now + timedelta(seconds=seconds + 0.5)).replace(microsecond=0)

    left, idle = record.seconds_left, record.seconds_idle
    return TaskActivity(
        name=key.participant,
        role=str(key.role),
        round=key.round,
        attempt=key.attempt,
        stage=str(record.stage),
        step=record.step,
        total=record.total,
        loss=record.loss,
        speed=record.speed,
        unit=record.unit,
        gpu_memory=record.gpu_memory,
        ends_at=shift(left) if left else None,  # an end that has passed says nothing
        advanced_at=None if idle is None else shift(-idle),
    )


def _is_in_doubt(current: FederatedRound, tasks: Sequence[TaskActivity]) -> bool:
    """Whether the round has missed its quorum, and no new attempt has shown progress yet."""
    has_missed = current.status.phase == "Training" and current.status.misses > 0
    return has_missed and not any(task.ends_at for task in tasks if task.role == Role.TRAIN)


def _list_live(rounds: Sequence[FederatedRound]) -> Iterator[tuple[AttemptKey, TaskStatus]]:
    for rnd in rounds:
        for role, task in rnd.status.tasks():
            if task.is_live:
                yield AttemptKey(role, rnd.spec.round, task.name, task.attempt), task


def _rank_slowest(task: TaskActivity) -> tuple[int, bool, float, str]:
    """Tasks of the newest round come first, and of these, those whose end is unknown or late."""
    end = math.inf if task.ends_at is None else task.ends_at.timestamp()
    return -task.round, task.stage == Stage.UPLOADING, -end, task.name


def summarize(task: TaskActivity) -> str:
    """The stage and step for a column of kubectl, like `Training 1200/4580`."""
    if task.step is None:
        return task.stage
    return f"{task.stage} {task.step}" + ("" if task.total is None else f"/{task.total}")
