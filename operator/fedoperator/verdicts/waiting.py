"""Sums the time for which participants wait for the slowest, in expected and in measured rounds.

A round's training lasts until its last task has ended, with or without an update. A participant
waits from the delivery of its update until then. One that delivers nothing can keep the others
waiting, but its own time is left out, because it is unknown whether it held any GPU.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from fedoperator.api.round import FederatedRound
from fedoperator.api.round_status import TaskEnd
from fedoperator.api.task_status import TaskStatus


@dataclass(frozen=True, slots=True, kw_only=True)
class Waiting:
    """The sums over some rounds.

    Attributes:
        seconds: the length of their training.
        waited: the seconds of each participant that waited, the longest first.
        slowest: the participant for which the others waited longest.
        gpu_seconds: the waiting of all GPUs.
        share: the part of the GPUs' time that is waiting; None without GPUs.
        keeps_gpus: whether any of those that waited belonged to resident pods.
    """

    rounds: int
    seconds: float
    waited: Mapping[str, float]
    slowest: str
    gpu_seconds: float
    share: float | None
    keeps_gpus: bool


def sum_waiting(rounds: Sequence[Sequence[TaskEnd]]) -> Waiting:
    """There must be a round, and each must have a task."""
    waited: dict[str, float] = defaultdict(float)
    caused: dict[str, float] = defaultdict(float)
    seconds = idle = whole = 0.0
    keeps_gpus = False
    for ends in rounds:
        last = max(ends, key=lambda end: end.seconds)
        seconds += last.seconds
        for end in ends:
            if end.missing:
                continue
            whole += end.gpus * last.seconds
            if wait := last.seconds - end.seconds:
                waited[end.name] += wait
                caused[last.name] += wait
                idle += end.gpus * wait
                keeps_gpus |= bool(end.resident and end.gpus)
    return Waiting(
        rounds=len(rounds),
        seconds=seconds,
        waited=dict(sorted(waited.items(), key=lambda item: -item[1])),
        slowest=max(caused, key=lambda name: caused[name], default=last.name),
        gpu_seconds=idle,
        share=idle / whole if whole else None,
        keeps_gpus=keeps_gpus,
    )


def measure_waiting(records: Iterable[FederatedRound]) -> Waiting | None:
    """The waiting in the finished rounds that have timed all their tasks, if there are any."""
    rounds = []
    for record in records:
        status, ends = record.status, record.status.task_ends
        if status.is_over and ends and len(ends) == len(status.participants):
            overhead = _time_overhead(ends, status.participants)
            rounds.append([end.replace(seconds=end.seconds - overhead) for end in ends])
    return sum_waiting(rounds) if rounds else None


def _time_overhead(ends: Sequence[TaskEnd], tasks: Sequence[TaskStatus]) -> float:
    """The seconds that everybody spent outside its script's round, above all to start pods.

    A forecast lists them separately, so they must not dilute the measured share either.
    """
    worked = {task.name: max(0.0, task.seconds) for task in tasks if task.seconds is not None}
    outside = [end.seconds - worked.get(end.name, end.seconds) for end in ends if not end.missing]
    return max(0.0, min(outside, default=0.0))
