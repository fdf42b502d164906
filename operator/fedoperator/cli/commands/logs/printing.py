"""Prints those lines of several logs that belong to the selected tasks."""

import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from fedoperator.cli.commands.logs.selection import (
    Contents,
    LogFilter,
    LogSource,
    Selection,
    find_task,
)
from fedoperator.common import escape
from fedoperator.rounds.observed import AttemptKey


@dataclass(slots=True)
class _Position:
    """The task of a log's current line, and how many more lines --tail leaves out."""

    task: AttemptKey | None
    skip: int = 0


class Printer:
    """Takes the lines of each log in order, from its first line.

    Args:
        following: The filter for tasks that begin later, with --follow.
        tail: How many of the selected lines that `contents` counts to print of each log.
    """

    def __init__(
        self,
        selection: Selection,
        contents: Mapping[LogSource, Contents],
        following: LogFilter | None,
        tail: int | None,
    ) -> None:
        self.following, self.has_lines = following, False
        self._selection = selection
        self._tasks = {log.name: tasks for log, tasks in selection.tasks.items()}
        self._unmarked = {log.name for log, one in contents.items() if one.unmarked}
        self._positions: dict[str, _Position] = {}
        for log, one in contents.items():
            count = sum(n for task, n in one.lines.items() if self._shows(log, task))
            skip = 0 if tail is None else max(0, count - tail)
            self._positions[log.name] = _Position(one.leading, skip)
        is_alone = following is None or bool(following.role and following.participant)
        self._has_labels = not is_alone or sum(map(len, self._tasks.values())) != 1

    def select(self, found: Iterable[LogSource]) -> list[LogSource]:
        """The logs that --follow must read."""
        assert self.following is not None
        return [
            log
            for log in self.following.select(found)
            if log.resident or self._shows(log, log.task)
        ]

    def feed(self, log: LogSource, line: str) -> None:
        position = self._positions.setdefault(log.name, _Position(log.task))
        if (marked := find_task(log, line)) is not None:
            position.task = marked[0]
            self._unmarked.discard(log.name)
        if position.task is None or not self._shows(log, position.task):
            return
        self.has_lines = True
        if position.skip:
            position.skip -= 1
            return
        shown = escape.colored_line(line) if sys.stdout.isatty() else line
        # Without marks, the role in a pod's name says nothing about a line.
        is_vague = log.name in self._unmarked
        label = (log.task.participant or "hub") if is_vague else name_task(position.task)
        print(f"{label}: {shown}" if self._has_labels else shown, flush=True)

    def _shows(self, log: LogSource, task: AttemptKey) -> bool:
        if task in self._tasks.get(log.name, ()):
            return True
        wanted = self.following
        return wanted is not None and wanted.matches(task) and task.round >= self._selection.round


def name_task(task: AttemptKey) -> str:
    return f"{task.role} {task.participant}".rstrip()
