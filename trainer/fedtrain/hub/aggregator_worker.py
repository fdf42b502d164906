"""Runs the aggregator's tasks in the hub, one at a time, each in a forked child process.

That way a crash loses only one aggregation, and all of its memory is freed when it ends.
"""

import asyncio
import json
import os
import sys
from collections.abc import Callable, Mapping
from typing import Any

from fedtrain.common import fork
from fedtrain.contract import Exit, LogMark, Message, parse_task_id
from fedtrain.log import log

RunTask = Callable[[str], tuple[Exit, Message]]
"""Runs an encoded task and returns its exit code and termination message."""

OnReport = Callable[[str, Mapping[str, Any]], None]
"""Receives a task's id and its report."""


def build_report(code: Exit, message: Message) -> dict[str, Any]:
    """The report for the operator about a finished task."""
    result = dict(message.result)
    if code is Exit.OK:
        return {"state": "Succeeded", "result": result}
    why = {"exit": int(code), "reason": message.reason, "message": message.message}
    return {"state": "Failed", "result": result, **why}


class AggregatorWorker:
    """The hub's queue of aggregator tasks; it needs an event loop and, to fork, a single thread."""

    def __init__(self, run_task: RunTask, on_report: OnReport) -> None:
        self._run_task = run_task
        self._on_report = on_report
        self._waiting: dict[str, str] = {}
        self._running = ""
        self._child: fork.Child | None = None

    def set_tasks(self, tasks: Mapping[str, str]) -> None:
        """Replace the queue with `tasks`, by id, without interrupting the running task."""
        self._waiting = {name: task for name, task in tasks.items() if name != self._running}
        self._start_next()

    def kill(self) -> None:
        """Kill the child process, if there is one, so that it does not outlive the hub."""
        if self._child is not None:
            self._child.kill()

    def _start_next(self) -> None:
        if self._child is not None or not self._waiting:
            return
        self._running = next(iter(self._waiting))
        task = self._waiting.pop(self._running)
        _log_mark(self._running)
        self._on_report(self._running, {"state": "Ready", "result": None})
        self._child = child = fork.Child(
            lambda: json.dumps(build_report(*self._run_task(task))).encode(), close_fds=True
        )
        os.set_blocking(child.pipe, False)
        asyncio.get_running_loop().add_reader(child.pipe, self._collect, child)

    def _collect(self, child: fork.Child) -> None:
        if child.read():
            return
        asyncio.get_running_loop().remove_reader(child.pipe)
        code = child.wait()
        name, self._running, self._child = self._running, "", None
        try:
            report = json.loads(child.output)
        except ValueError:
            message = f"the aggregator's process exited with code {code} and left no result"
            report = build_report(Exit.TRY_AGAIN, Message(reason="AggregatorDied", message=message))
        if report["state"] == "Failed":
            log(f"{report['reason']}: {report['message']}")
            _log_mark(name, failed=True)
        self._on_report(name, report)
        self._start_next()


def _log_mark(task_id: str, *, failed: bool = False) -> None:
    role, number, _, attempt = parse_task_id(task_id)
    print(LogMark(role, number, attempt, failed).format(), file=sys.stderr, flush=True)
