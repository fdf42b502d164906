"""Paces the agent's requests after failures."""

import random
import threading
import time
import weakref
from collections import deque
from dataclasses import dataclass, field
from datetime import datetime

from fedoperator.common import backoff
from fedoperator.sites.agent.transport.errors import RequestCancelled

MIN_DELAY, MAX_DELAY = 1.0, 60.0
"""Shortest and longest pause after a failure, in seconds."""

MAX_POLL_DELAY = 10.0
"""Longest pause between two requests for offers, or two reports. A connected agent polls as often,
so the gateway can bear it, and a site notices a coordinator soon after its start."""


@dataclass(slots=True)
class _Group:
    """What the pacers of one agent share."""

    changed: threading.Condition = field(default_factory=threading.Condition)
    pacers: weakref.WeakSet[Pacer] = field(default_factory=weakref.WeakSet)
    is_stopped: bool = False
    last_response_at: datetime | None = None


class Pacer:
    """Backs off for 1 to 60 s, or `limit`, while one kind of request fails; thread-safe.

    Only one thread gets a turn per delay, in order of arrival. The poll, the reports and each
    transfer have a pacer of their own, because a proxy may break one of them and pass the others.
    When one of these `sibling`s recovers, the others try again at once.
    """

    def __init__(self, sibling: Pacer | None = None, limit: float = MAX_DELAY) -> None:
        self._limit = limit
        self._group: _Group = _Group() if sibling is None else sibling._group
        self._changed = self._group.changed
        self._waiting: deque[object] = deque()
        self._failures = 0
        self._next_at = self._failed_at = time.monotonic()
        with self._changed:
            self._group.pacers.add(self)

    @property
    def last_response_at(self) -> datetime | None:
        return self._group.last_response_at

    @property
    def remaining(self) -> float:
        """Seconds until the next request may begin; 0 or less if it may begin now."""
        return self._next_at - time.monotonic()

    @property
    def _delay(self) -> float:
        return backoff.delay(self._failures, 2.0, min(self._limit, MAX_DELAY))

    def wait_for_turn(self) -> float:
        """Wait until a request may start, and return that time. Raises RequestCancelled."""
        ticket = object()
        with self._changed:
            self._waiting.append(ticket)
            while not self._group.is_stopped:
                if self._waiting[0] is not ticket:
                    self._changed.wait()
                elif (left := self.remaining) > 0:
                    self._changed.wait(left)
                else:
                    self._waiting.popleft()
                    self._changed.notify_all()
                    now = time.monotonic()
                    if self._failures:
                        self._next_at = now + self._delay
                    return now
        raise RequestCancelled

    def record_failure(self, started_at: float) -> bool:
        """Back off, because the request that started at `started_at` has failed. Requests that fail
        together count once; returns whether this one has counted."""
        with self._changed:
            if started_at < self._failed_at:
                return False
            self._failures += 1
            self._failed_at = time.monotonic()
            least = max(MIN_DELAY, self._delay / 2)
            # Add jitter, so that sites that lost the gateway together do not retry together.
            self._next_at = self._failed_at + random.uniform(least, self._delay)  # noqa: S311
            return True

    def record_response(self) -> None:
        """End the back-off, because the gateway answers."""
        with self._changed:
            self._group.last_response_at = datetime.now().astimezone()
            if self._failures:
                self._failures = 0
                for pacer in self._group.pacers:
                    pacer._next_at = time.monotonic()
                self._changed.notify_all()

    def stop(self) -> None:
        """End the pauses of all siblings, and let no request begin any more."""
        with self._changed:
            self._group.is_stopped = True
            self._changed.notify_all()
