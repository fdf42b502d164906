"""Runs commands as a person does, each in a terminal of its own."""

import contextlib
import os
import pty
import re
import signal
import subprocess
import threading
import time
from pathlib import Path
from typing import Self

PATIENCE = 120.0
"""Seconds after which a test counts a wait as hanging. The limit is high because other tests may
use the machine, too.
"""

_CONTROL = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\r")


class Terminal:
    """A context manager that runs a command in a terminal of its own, and ends the command."""

    def __init__(self, command: str, folder: Path) -> None:
        self._screen, keyboard = pty.openpty()
        self._printed = ""
        self._read = 0
        self.process = subprocess.Popen(
            ["bash", "-c", f"exec {command}"],
            cwd=folder,
            env=os.environ | {"COLUMNS": "200", "TERM": "xterm"},
            stdin=keyboard,
            stdout=keyboard,
            stderr=keyboard,
            start_new_session=True,
        )
        os.close(keyboard)
        self._reader = threading.Thread(target=self._listen, daemon=True)
        self._reader.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process.poll() is None:
            self.process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(20)
        self.process.kill()
        self.process.wait()
        self._reader.join(5.0)
        os.close(self._screen)

    @property
    def text(self) -> str:
        """Everything that the command has printed, without colours."""
        return _CONTROL.sub("", self._printed)

    def type(self, answer: str) -> None:
        os.write(self._screen, f"{answer}\n".encode())

    def press_ctrl_c(self) -> None:
        self.process.send_signal(signal.SIGINT)

    def shows(self, words: str, seconds: float = PATIENCE) -> str:
        """Wait until the command prints `words`; return everything that it has printed since the
        previous wait, up to `words`.
        """
        until = time.monotonic() + seconds
        while (found := self.text.find(words, self._read)) < 0:
            assert self.process.poll() is None or self._reader.is_alive(), self.text
            assert time.monotonic() < until, f"not within {seconds:.0f} s: {words}\n{self.text}"
            time.sleep(0.05)
        before, self._read = self._read, found + len(words)
        return self.text[before : self._read]

    def ends(self, seconds: float = PATIENCE) -> int:
        """Wait for the end of the command, and return its exit code."""
        try:
            return self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"not ended within {seconds:.0f} s\n{self.text}") from None

    def _listen(self) -> None:
        with contextlib.suppress(OSError):  # the command has closed the terminal
            while data := os.read(self._screen, 65536):
                self._printed += data.decode(errors="replace")
