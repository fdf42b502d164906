"""Tracks the agent's requests in flight, so that the main thread can handle their results."""

import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

_Pending = tuple[Future[Any], Callable[[Any], object], Callable[[BaseException], None]]


class PendingRequests:
    """At most one request per name. `wake` wakes the main thread, from any thread."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._pending: dict[str, _Pending] = {}
        self._not_before: dict[str, float] = {}

    def can_start(self, name: str) -> bool:
        """Whether a request named `name` may begin now."""
        return name not in self._pending and self._not_before.get(name, 0.0) <= time.monotonic()

    def is_pending(self, name: str) -> bool:
        """Whether a request named `name` is running, or its result has not been handled yet."""
        return name in self._pending

    def add[T](
        self,
        name: str,
        future: Future[T],
        on_success: Callable[[T], object],
        on_error: Callable[[BaseException], None],
    ) -> None:
        self._pending[name] = future, on_success, on_error
        future.add_done_callback(lambda _: self._wake())

    def delay(self, name: str, seconds: float) -> None:
        """Let no request named `name` begin for some seconds."""
        self._not_before[name] = time.monotonic() + seconds

    def run_callbacks(self) -> None:
        """Call `on_success` or `on_error` for each request that has finished."""
        for name, (future, on_success, on_error) in list(self._pending.items()):
            if future.done():
                del self._pending[name]
                if (error := future.exception()) is None:
                    on_success(future.result())
                else:
                    on_error(error)
