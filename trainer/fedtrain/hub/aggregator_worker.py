"""Does the aggregator's tasks in the hub, one at a time, each in a forked child process.

If a child process crashes, only one aggregation is lost. When a child process ends, the kernel
frees all memory that its aggregation has used.
"""

import asyncio
import contextlib
import json
import os
import signal
from collections.abc import Callable, Mapping
from typing import Any

from fedtrain.contract import Exit, Message

RunTask = Callable[[str], tuple[Exit, Message]]
"""A function that does a task, given as text, and returns an exit code and a message."""

OnReport = Callable[[str, Mapping[str, Any]], None]
"""A function that takes a task's id and the report about the task."""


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
        """Id of the task that the child process does; "" if there is none."""
        self._child = 0

    def set_tasks(self, tasks: Mapping[str, str]) -> None:
        """Replace the waiting tasks; the running task continues. tasks: the hub's tasks, by id."""
        self._waiting = {name: task for name, task in tasks.items() if name != self._running}
        self._start_next()

    def kill(self) -> None:
        """Kill the child process, if there is one: the child must not outlive the hub."""
        if self._child:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._child, signal.SIGKILL)
            os.waitpid(self._child, 0)

    def _start_next(self) -> None:
        if self._child or not self._waiting:
            return
        self._running = next(iter(self._waiting))
        task = self._waiting.pop(self._running)
        self._on_report(self._running, {"state": "Ready", "result": None})
        ours, theirs = os.pipe()
        pid = os.fork()
        if pid == 0:
            self._run_child(task, theirs)
        os.close(theirs)
        self._child = pid
        os.set_blocking(ours, False)
        asyncio.get_running_loop().add_reader(ours, self._collect, ours, bytearray())

    def _run_child(self, task: str, pipe: int) -> None:
        """In the forked child process, do `task`, write a report to `pipe`, and exit.

        The child first closes all inherited files except the standard streams and the pipe.
        """
        code = 1
        try:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            os.dup2(pipe, 3)
            os.closerange(4, 65536)
            answer = json.dumps(build_report(*self._run_task(task))).encode()
            with open(3, "wb") as stream:
                stream.write(answer)
            code = 0
        finally:
            os._exit(code)

    def _collect(self, pipe: int, answer: bytearray) -> None:
        chunk = os.read(pipe, 1 << 16)
        if chunk:
            answer += chunk
            return
        asyncio.get_running_loop().remove_reader(pipe)
        os.close(pipe)
        _, status = os.waitpid(self._child, 0)
        name, self._running, self._child = self._running, "", 0
        try:
            report = json.loads(answer)
        except ValueError:
            code = os.waitstatus_to_exitcode(status)
            message = f"the aggregator's process ended with {code} and without a result"
            report = build_report(Exit.TRY_AGAIN, Message(reason="AggregatorDied", message=message))
        self._on_report(name, report)
        self._start_next()
