"""Computes the times of a round's phases, in seconds since the start of the round."""

from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus
from fedoperator.report.data import curves

PHASES = (
    "Preparing",
    "Starting",
    "Initialising",
    "Training",
    "Suspended",
    "Gathering",
    "Opening",
    "Aggregating",
    "Evaluating",
)


class Span(NamedTuple):
    """A phase of a round; start and end in seconds since the round began."""

    phase: str
    start: float
    end: float

    @property
    def seconds(self) -> float:
        return self.end - self.start


def seconds_since_start(record: FederatedRound, moment: datetime | None) -> float | None:
    """Seconds from the round's start to `moment`, at least 0; None if either is unknown."""
    start = record.status.started_at
    if start is None or moment is None:
        return None
    return max(0.0, round((moment - start).total_seconds(), 3))


def spans(record: FederatedRound) -> tuple[Span, ...]:
    """The round's phases, laid out one after the other.

    Starting is the part of Training or Initialising before a first attempt's pods were ready, if
    that time was recorded. Suspended always follows Training, whenever it happened. Evaluating
    begins when the model is published, and the current phase ends with the last known activity.
    """
    status = record.status
    workers = status.participants if record.spec.round else [status.init] if status.init else []
    durations = dict(status.durations)
    since_when = seconds_since_start(record, status.phase_since)
    if not status.is_over and since_when is not None:
        known = max(_last_known_times(record, workers), default=0.0) - since_when
        durations[status.phase] = durations.get(status.phase, 0.0) + max(0.0, known)
    found, at = [], 0.0
    for phase in PHASES:
        if phase == "Evaluating":
            at = max(at, seconds_since_start(record, status.published_at) or 0.0)
        seconds = curves.finite(durations.get(phase)) or 0.0
        if seconds > 0:
            end = round(at + seconds, 3)
            found += _split(Span(phase, at, end), _first_ready(record, workers))
            at = end
    return tuple(found)


def _split(span: Span, first: float | None) -> list[Span]:
    has_pods = span.phase in ("Training", "Initialising")
    if not has_pods or first is None or not span.start < first <= span.end:
        return [span]
    parts = [Span("Starting", span.start, first), Span(span.phase, first, span.end)]
    return [part for part in parts if part.seconds > 0]


def _first_ready(record: FederatedRound, tasks: Iterable[TaskStatus]) -> float | None:
    """Seconds from the round's start until the pods of any first attempt were ready."""
    moments = [
        task.started_at for task in tasks if task.started_at is not None and task.attempt == 1
    ]
    return seconds_since_start(record, min(moments, default=None))


def _last_known_times(record: FederatedRound, tasks: Iterable[TaskStatus]) -> list[float]:
    """Each task's end, or its start if it is unfinished, in seconds since the round's start."""
    return [
        begin + (curves.finite(a.seconds) or 0.0)
        for a in tasks
        if (begin := seconds_since_start(record, a.started_at)) is not None
    ]
