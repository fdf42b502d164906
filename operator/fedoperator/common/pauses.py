"""Keeps the time in which `fedtrain run` was stopped from counting against a time limit.

A limit stands still instead of starting over, because otherwise a laptop that sleeps every night
would never reach a deadline of a day.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause:
    """A time in which the command had exited or was stopped, or its machine slept."""

    start: datetime
    end: datetime


def find_end(start: datetime, limit: timedelta, pauses: Iterable[Pause]) -> datetime:
    """When `limit` has passed since `start`, apart from `pauses`, which must be in order."""
    end = start + limit
    for pause in pauses:
        if start < pause.end and pause.start < end:
            end += pause.end - max(start, pause.start)
    return end


def measure(start: datetime, end: datetime, pauses: Iterable[Pause]) -> timedelta:
    """The time between two moments, apart from `pauses`."""
    passed = end - start
    for pause in pauses:
        if start < pause.end and pause.start < end:
            passed -= min(end, pause.end) - max(start, pause.start)
    return passed
