"""Remembers a SIGTERM in a flag, which the process reads to decide when to end."""

import os
import signal
import threading
from types import FrameType
from typing import Any


class SigtermFlag:
    """Sets `received` at the first SIGTERM after `install`; a second one ends the process."""

    def __init__(self) -> None:
        self.received = False
        self.installed = False
        self._pid = os.getpid()
        self._previous: Any = None

    def install(self) -> None:
        """Install the signal handler, unless this is not the main thread, where Python cannot."""
        if threading.current_thread() is threading.main_thread():
            self._previous = signal.signal(signal.SIGTERM, self._handle)
            self.installed = True

    def uninstall(self, *, reraise: bool) -> None:
        """Restore the previous handler; with `reraise`, pass it a SIGTERM that was received."""
        if self.installed and threading.current_thread() is threading.main_thread():
            self.installed = False
            signal.signal(signal.SIGTERM, self._previous)
            if self.received and reraise:
                signal.raise_signal(signal.SIGTERM)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        # A forked process, such as a data loader's worker, inherits this signal handler, but must
        # end at once.
        if self.received or os.getpid() != self._pid:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        self.received = True
