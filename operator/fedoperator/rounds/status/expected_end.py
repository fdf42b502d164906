"""Estimates when a round will end, and the training after it."""

from collections.abc import Sequence
from datetime import datetime, timedelta

from fedoperator.api.activity import Activity, TaskActivity
from fedoperator.api.base import parse_duration
from fedoperator.api.round import FederatedRound
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.participants import extra_time
from fedtrain.contract import Role, Stage

USUAL_WAIT = timedelta(minutes=1)
"""A longer wait for a task's pods, such as for a consent or a node, is not expected to recur."""

_NEWEST_WEIGHT = 0.2
"""Share of the last round in the average duration of a round."""

_LONGEST_RATIO = 3
"""A round counts as at most so many average ones, because an outage must not set the pace."""

_AFTER_TRAINING = ("Gathering", "Opening", "Aggregating")
_LONGEST = 10**9  # seconds; a later end would be no date


def average_rounds(old: Activity | None, rounds: Sequence[FederatedRound]) -> float | None:
    """The seconds of a round. Round 1 includes loading and warming up, so round 2 replaces it."""
    current, known = rounds[-1], None if old is None else old.round_seconds
    previous = next((r for r in rounds if r.spec.round == current.spec.round - 1 > 0), None)
    is_counted = known is not None and old is not None and old.round == current.spec.round
    if is_counted or previous is None or current.status.started_at is None:
        return known
    took = _measure_work(previous.status, current.status.started_at)
    if known and previous.spec.round > 2:
        took = known + _NEWEST_WEIGHT * (min(took, _LONGEST_RATIO * known) - known)
    return round(took, 3)


def expect_round_end(
    spec: TrainingSpec,
    rounds: Sequence[FederatedRound],
    tasks: Sequence[TaskActivity],
    average: float | None,
    now: datetime,
) -> datetime | None:
    """From the progress of the live `tasks` if all participants have any, or else the `average`."""
    current, number = rounds[-1].status, rounds[-1].spec.round
    if not number or current.is_over or current.started_at is None:
        return None
    own = [task for task in tasks if task.role == Role.TRAIN and task.round == number]
    ends = [end for task in own if (end := _expect_task_end(spec, current, task, now)) is not None]
    before = rounds[-2].status.durations if len(rounds) > 1 else {}
    aggregation = timedelta(seconds=sum(before.get(phase, 0.0) for phase in _AFTER_TRAINING))
    if ends and len(ends) == sum(task.is_open for task in current.participants):
        return max(ends) + aggregation
    if current.phase in _AFTER_TRAINING:
        end = (current.phase_since or now) + aggregation
        return None if now - end > max(aggregation, USUAL_WAIT) else max(end, now)
    if average is None:
        return None
    usual = timedelta(seconds=average)
    again = [t for t in current.participants if t.is_open and (t.attempt > 1 or not t.is_live)]
    starts = [t.started_at if t.state == "Running" and t.started_at else now for t in again]
    end = max([_find_start(current, usual), *starts]) + usual
    # A round that is a little late hardly delays the training. After that, nothing is known.
    return None if now - end > max(usual, USUAL_WAIT) else max([end, now, *ends])


def expect_last_end(
    spec: TrainingSpec, current: FederatedRound, average: float | None, round_end: datetime
) -> datetime:
    """When the last round ends, if the `current` one does at `round_end`."""
    is_settled = average is not None and current.spec.round > 2
    each = average if average and is_settled else _measure_work(current.status, round_end)
    later = max(0, spec.rounds - current.spec.round) * each
    return round_end + timedelta(seconds=min(later, _LONGEST))


def _measure_work(status: RoundStatus, end: datetime) -> float:
    """The seconds of a round that ends at `end`, without its waits and suspensions."""
    if status.started_at is None:
        return 0.0
    whole = (end - status.started_at).total_seconds() - status.durations.get("Suspended", 0.0)
    last = max(_list_starts(status), default=status.started_at)
    return max(0.0, min(whole, (end - _find_start(status, end - last)).total_seconds()))


def _find_start(status: RoundStatus, task_duration: timedelta) -> datetime:
    """When a round's work began after its last long wait. Tasks that take turns are not waiting."""
    assert status.started_at is not None
    start, *earlier = sorted(_list_starts(status), reverse=True) or [status.started_at]
    for moment in earlier:
        if start - moment > task_duration + USUAL_WAIT:
            return start
        start = moment
    return start if start - status.started_at > USUAL_WAIT else status.started_at


def _list_starts(status: RoundStatus) -> list[datetime]:
    return [task.started_at for task in status.participants if task.started_at is not None]


def _expect_task_end(
    spec: TrainingSpec, status: RoundStatus, task: TaskActivity, now: datetime
) -> datetime | None:
    if task.stage == Stage.UPLOADING:
        return now
    if task.stage != Stage.TRAINING or task.ends_at is None:
        return None
    if spec.quorum.deadline is None or task.started_at is None:
        return task.ends_at
    longer = extra_time.find_limit(spec.quorum, status, Role.TRAIN, task)
    limit = longer or parse_duration(spec.quorum.deadline)
    return max(now, min(task.ends_at, task.started_at + limit))
