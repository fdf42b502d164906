"""Prints the agent's messages with their times, and copies them to a log file of bounded size."""

import os
import sys
from collections.abc import Container
from datetime import datetime
from pathlib import Path

from fedoperator.common import escape
from fedoperator.sites.records.storage import LOG_FILE

LOG_LIMIT = 2**20
"""Size in bytes at which the log file is rotated."""

_APPEND = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class Terminal:
    """The agent's standard output; `is_interactive` if someone there can answer a prompt. The
    agent's `folder` gets the log file."""

    def __init__(self, folder: Path) -> None:
        self.is_interactive = sys.stdin.isatty() and sys.stdout.isatty()
        self._file = folder / LOG_FILE
        self._is_file_failing = False
        self._shown: dict[str, str] = {}
        self._held: list[str] | None = None

    def set_status(self, topic: str, text: str) -> None:
        """Print a line about a topic, unless it is empty or the same as the last one."""
        if self._shown.get(topic, "") != text:
            self._shown[topic] = text
            if text:
                self.log(escape.line(text))

    def log(self, text: str) -> None:
        """Print and record a text that is safe for a terminal. Only its first line gets the time,
        so that a manifest in it can be pasted."""
        try:
            self.show(text)
        finally:
            self.record(text)

    def record(self, text: str) -> None:
        """Append a text to the log file only. The agent keeps working if that fails."""
        time = datetime.now().astimezone().isoformat(" ", "seconds")
        try:
            _append(self._file, f"{time} {text}\n")
        except OSError as error:
            if not self._is_file_failing:
                self.show(escape.line(f"cannot write to {self._file}: {error.strerror}"))
            self._is_file_failing = True
        else:
            self._is_file_failing = False

    def retain_topics(self, topics: Container[str]) -> None:
        """Forget the last text about each topic that is not in `topics`."""
        self._shown = {topic: text for topic, text in self._shown.items() if topic in topics}

    def hold(self) -> None:
        """Keep all lines back, because a question is open."""
        self._held = []

    def release(self) -> None:
        """Print the lines that `hold` has kept back."""
        held, self._held = self._held or [], None
        for line in held:
            print(line, flush=True)

    def show(self, text: str) -> None:
        """Like `log`, but without the log file, in which a frequent line would displace others."""
        line = f"{datetime.now().astimezone():%Y-%m-%d %H:%M:%S} {text}"
        if self._held is None:
            print(line, flush=True)
        else:
            self._held.append(line)


def _append(path: Path, text: str) -> None:
    # Messages may quote a script's error, and thus data, so only this user may read them.
    with open(os.open(path, _APPEND, 0o600), "ab") as file:
        file.write(text.encode(errors="backslashreplace"))
        size = file.tell()
    if size >= LOG_LIMIT:
        path.replace(path.with_name(f"{path.name}.1"))
        os.close(os.open(path, _APPEND, 0o600))
