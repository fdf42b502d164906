"""Estimates when a round will end, and the training after it."""

from collections.abc import Sequence
from datetime import datetime, timedelta

from fedoperator.api.activity import Activity, TaskActivity
from fedoperator.api.round import FederatedRound
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.task_status import TaskStatus, any_open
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


def measure_training(known: float | None, rounds: Sequence[FederatedRound]) -> float | None:
    """The seconds of the last round whose training is over, or the `known` ones of an earlier."""
    for tasks in (rnd.status.participants for rnd in rounds):
        timed = [
            (task.started_at, task.seconds) for task in tasks if task.started_at and task.seconds
        ]
        if timed and not any_open(tasks):
            first = min(start for start, _ in timed)
            span = max((start - first).total_seconds() + seconds for start, seconds in timed)
            # Tasks may take turns, but a longer wait is not expected to recur.
            known = round(min(span, sum(seconds for _, seconds in timed), _LONGEST), 3)
    return known


def measure_evaluation(known: float | None, rounds: Sequence[FederatedRound]) -> float | None:
    """The same for evaluations, whose tasks report no seconds of their own."""
    for rnd in rounds:
        known = rnd.status.durations.get("Evaluating", known)
    return known


def expect_finish(spec: TrainingSpec, last: FederatedRound, known: Activity) -> datetime | None:
    """When the last evaluation, the fine-tuning and the baseline Alone end, one after the other."""
    status, training = last.status, known.training_seconds or known.round_seconds
    is_final = last.spec.round >= spec.rounds or status.personalization or status.alone
    has_ended = status.phase == "Published" and is_final
    end = known.updated_at if has_ended else known.ends_at
    if end is None or training is None:
        return None
    if spec.shares_noise and (spec.fine_tune is not None or "Alone" in spec.baselines):
        return None  # Its rounds are single steps, which say little about those phases.
    evaluation = known.evaluation_seconds or 0.0
    phases: list[tuple[Role, Sequence[TaskStatus], float]] = []
    if spec.evaluation is not None:
        phases.append((Role.EVALUATE, status.evaluation, evaluation))
    if spec.fine_tune is not None:  # It evaluates before and after. A script's is one more round.
        seconds = (spec.fine_tune_rounds or 1) * training + 2 * evaluation
        phases.append((Role.PERSONALIZE, status.personalization, seconds))
    if "Alone" in spec.baselines:
        count = last.spec.round if has_ended else spec.rounds
        phases.append((Role.ALONE, status.alone, count * training + evaluation))
    for role, tasks, seconds in phases:
        if not (has_ended and tasks):
            end += timedelta(seconds=min(seconds, _LONGEST))
        elif any_open(tasks):
            if not (own := _expect_phase_end(role, tasks, min(seconds, _LONGEST), known)):
                return None
            end = max(end, own)
    return end


def _expect_phase_end(
    role: Role, tasks: Sequence[TaskStatus], seconds: float, known: Activity
) -> datetime | None:
    """From the progress of the tasks if all are training, and else from the usual `seconds`.

    Nothing is known while all open tasks wait, or once the phase is long overdue.
    """
    training = (one for one in known.tasks if one.role == role and one.stage == Stage.TRAINING)
    ends = [one.ends_at for one in training if one.ends_at is not None]
    if len(ends) == sum(task.is_open for task in tasks):
        return max(ends) + timedelta(seconds=known.evaluation_seconds or 0.0)
    running = [task.started_at for task in tasks if task.state == "Running" and task.started_at]
    if not running:
        return None
    usual = timedelta(seconds=seconds)
    end = max(running) + usual
    return None if known.updated_at - end > max(usual, USUAL_WAIT) else end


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
    own = next((one for one in status.participants if one.name == task.name), None)
    if spec.quorum.time_limit is None or own is None or own.runs_since is None:
        return task.ends_at
    longer = extra_time.find_limit(spec.quorum, status, Role.TRAIN, own)
    limit = longer or spec.quorum.time_limit
    return max(now, min(task.ends_at, own.runs_since + limit))
