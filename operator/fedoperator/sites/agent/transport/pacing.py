"""Decides how soon an agent may make its next request to the gateway, and how large the next piece
of an output is."""

import random
import threading
import time
from datetime import datetime

from fedoperator.sites.agent.transport.errors import RequestCancelled
from fedoperator.sites.chunks import MAX_CHUNK_BYTES

MAX_DELAY = 60.0
"""Longest pause before the next request, in seconds."""

INITIAL_CHUNK_BYTES = 1024 * 1024
"""Size of the first piece of an output, in bytes; an nginx with default settings accepts it."""

MIN_CHUNK_BYTES = 64 * 1024


class Pacer:
    """Delays requests while the gateway does not answer; any number of threads share one `Pacer`.

    The pause between two requests grows from 1 to 60 s. Within a pause only one thread makes a
    request, so that a site with many transfers asks no more often than others. An answer of the
    gateway ends all pauses.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._delay = 0.0
        self._next_at = self._failed_at = time.monotonic()
        self._stopped = False
        self.last_response_at: datetime | None = None
        """Time of the gateway's last answer, or None."""
        self.chunk_size = INITIAL_CHUNK_BYTES
        """Size of the next piece of an output, in bytes."""
        self._max_chunk_size = MAX_CHUNK_BYTES

    @property
    def remaining(self) -> float:
        """Seconds until the next request may begin; 0 or less if it may begin now."""
        return self._next_at - time.monotonic()

    def wait_for_turn(self) -> float:
        """Wait until the next request may begin, and return the time at which it begins. Raises
        AgentStops."""
        with self._changed:
            while (left := self.remaining) > 0 and not self._stopped:
                self._changed.wait(left)
            if self._stopped:
                raise RequestCancelled
            now = time.monotonic()
            if self._delay:
                self._next_at = now + self._delay
            return now

    def record_failure(self, started_at: float) -> None:
        """Delay the next request, because no answer came to the request that began at `started_at`."""
        with self._changed:
            if started_at >= self._failed_at:  # requests that fail together count once
                self._delay = min(MAX_DELAY, 2 * self._delay or 2.0)
                self._failed_at = time.monotonic()
                least = max(1.0, self._delay / 2)
                # Wait a random time, so that sites that lost the gateway together do not all ask at
                # once.
                self._next_at = self._failed_at + random.uniform(least, self._delay)  # noqa: S311

    def record_response(self) -> None:
        """End all pauses, because the gateway answers."""
        with self._changed:
            self.last_response_at = datetime.now().astimezone()
            self._delay, self._next_at = 0.0, time.monotonic()
            self._changed.notify_all()

    def grow_chunk(self, size: int) -> None:
        """Make the next piece twice as large as the piece that arrived, if no proxy refused that
        size."""
        self.chunk_size = min(max(self.chunk_size, 2 * size), self._max_chunk_size)

    def shrink_chunk(self, size: int, *, too_large: bool) -> None:
        """Make the next piece half as large as the failed piece. too_large: whether a proxy refused
        the size, so that no later piece is that large."""
        self.chunk_size = max(MIN_CHUNK_BYTES, size // 2)
        if too_large:
            self._max_chunk_size = min(self._max_chunk_size, self.chunk_size)

    def stop(self) -> None:
        """End all pauses, and let no request begin any more."""
        with self._changed:
            self._stopped = True
            self._changed.notify_all()
