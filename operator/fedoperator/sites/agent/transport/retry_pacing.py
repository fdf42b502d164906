"""Paces the agent's requests after failures, and adapts the size of upload chunks."""

import random
import threading
import time
from datetime import datetime

from fedoperator.common import backoff
from fedoperator.sites.agent.transport.errors import RequestCancelled
from fedoperator.sites.chunks import MAX_CHUNK_BYTES

MAX_DELAY = 60.0
"""Longest pause before the next request, in seconds."""

INITIAL_CHUNK_BYTES = 1024 * 1024
"""Size of the first chunk of an output, in bytes; an nginx with default settings accepts it."""

MIN_CHUNK_BYTES = 64 * 1024


class Pacer:
    """Backs off for 1 to 60 s while the gateway does not respond; shared by all threads.

    Only one thread gets a turn per delay, so a site with many transfers retries no more often than
    others. Any response ends the back-off.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._failures = 0
        self._next_at = self._failed_at = time.monotonic()
        self._stopped = False
        self.last_response_at: datetime | None = None
        self.chunk_size = INITIAL_CHUNK_BYTES
        self._max_chunk_size = MAX_CHUNK_BYTES

    @property
    def remaining(self) -> float:
        """Seconds until the next request may begin; 0 or less if it may begin now."""
        return self._next_at - time.monotonic()

    @property
    def _delay(self) -> float:
        return backoff.delay(self._failures, 2.0, MAX_DELAY)

    def wait_for_turn(self) -> float:
        """Wait until a request may start, and return that time. Raises RequestCancelled."""
        with self._changed:
            while (left := self.remaining) > 0 and not self._stopped:
                self._changed.wait(left)
            if self._stopped:
                raise RequestCancelled
            now = time.monotonic()
            if self._failures:
                self._next_at = now + self._delay
            return now

    def record_failure(self, started_at: float) -> None:
        """Back off, because the request that started at `started_at` got no response."""
        with self._changed:
            if started_at >= self._failed_at:  # requests that fail together count once
                self._failures += 1
                self._failed_at = time.monotonic()
                least = max(1.0, self._delay / 2)
                # Add jitter, so that sites that lost the gateway together do not retry together.
                self._next_at = self._failed_at + random.uniform(least, self._delay)  # noqa: S311

    def record_response(self) -> None:
        """End all pauses, because the gateway answers."""
        with self._changed:
            self.last_response_at = datetime.now().astimezone()
            self._failures, self._next_at = 0, time.monotonic()
            self._changed.notify_all()

    def grow_chunk(self, size: int) -> None:
        """Double the size of a chunk that arrived, up to what proxies accept."""
        self.chunk_size = min(max(self.chunk_size, 2 * size), self._max_chunk_size)

    def shrink_chunk(self, size: int, *, too_large: bool) -> None:
        """Halve the size of a failed chunk; for good, if a proxy found it `too_large`."""
        self.chunk_size = max(MIN_CHUNK_BYTES, size // 2)
        if too_large:
            self._max_chunk_size = min(self._max_chunk_size, self.chunk_size)

    def stop(self) -> None:
        """End all pauses, and let no request begin any more."""
        with self._changed:
            self._stopped = True
            self._changed.notify_all()
