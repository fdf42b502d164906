"""Sleeps until a child process ends, a signal asks `fedtrain run` to stop, or a time has passed."""

import contextlib
import os
import select
import signal
from types import FrameType
from typing import Any, Self

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Signals:
    """A context manager whose `wait` never misses a signal that arrives between two calls.
    `received` lists the stop signals in order."""

    def __init__(self) -> None:
        self.received: list[int] = []
        self._previous: dict[int, Any] = {}

    def __enter__(self) -> Self:
        self._pipe = os.pipe()  # macOS has no pipe2
        for end in self._pipe:
            os.set_blocking(end, False)
        self._wakeup = signal.set_wakeup_fd(self._pipe[1], warn_on_full_buffer=False)
        for number in (*_STOP_SIGNALS, signal.SIGCHLD):
            ignored = signal.getsignal(number) is signal.SIG_IGN
            if number != signal.SIGHUP or not ignored:  # nohup
                self._previous[number] = signal.signal(number, self._handle)
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._previous.items():
            signal.signal(number, handler)
        signal.set_wakeup_fd(self._wakeup)
        for end in self._pipe:
            os.close(end)

    def wait(self, seconds: float | None) -> None:
        """Return at the first signal since the last wait, or after `seconds`."""
        select.select([self._pipe[0]], [], [], seconds)
        with contextlib.suppress(BlockingIOError):
            while os.read(self._pipe[0], 4096):
                pass

    def should_kill(self) -> bool:
        """Whether Ctrl-C followed the first signal. A second SIGTERM does not count, because a
        scheduler may signal both this process and a parent that passes signals on."""
        return signal.SIGINT in self.received[1:]

    def wake(self) -> None:
        """Make `wait` return; any thread may call `wake`."""
        with contextlib.suppress(OSError, AttributeError):  # the pipe to `wait` is full or closed
            os.write(self._pipe[1], b"\0")

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if number != signal.SIGCHLD:
            self.received.append(number)
