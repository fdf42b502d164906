"""Prints the agent's messages, and holds them back while a consent prompt is open."""

import sys
from collections.abc import Container

from fedoperator.common import escape


class Terminal:
    """The agent's standard output; `is_interactive` if someone there can answer a prompt."""

    def __init__(self) -> None:
        self.is_interactive = sys.stdin.isatty() and sys.stdout.isatty()
        self._shown: dict[str, str] = {}
        self._held: list[str] | None = None

    def set_status(self, topic: str, text: str) -> None:
        """Print a line about a topic, unless it is empty or the same as the last one."""
        if self._shown.get(topic, "") != text:
            self._shown[topic] = text
            if text:
                self.log(escape.line(text))

    def log(self, text: str) -> None:
        """Print a text that is safe for a terminal."""
        if self._held is None:
            print(text, flush=True)
        else:
            self._held.append(text)

    def retain_topics(self, topics: Container[str]) -> None:
        """Forget the last text about each topic that is not in `topics`."""
        self._shown = {topic: text for topic, text in self._shown.items() if topic in topics}

    def hold(self) -> None:
        """Keep all lines back, because a question is open."""
        self._held = []

    def release(self) -> None:
        """Print the lines that `hold` has kept back."""
        held, self._held = self._held or [], None
        for text in held:
            self.log(text)
