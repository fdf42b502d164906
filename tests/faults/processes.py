"""The runner's client of the fork server: starts processes, kills them and waits for them."""

import asyncio
import contextlib
import json
import os
import pathlib
import signal
import socket
import subprocess
import sys
from collections import deque
from collections.abc import AsyncIterator, Mapping
from typing import Any

from devcluster import pidfd

ROOT = pathlib.Path(__file__).parents[2]


class Process:
    """A forked process.

    The process's handle (pidfd) stays valid even if another process gets its pid.
    """

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.ended: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self.waiting: asyncio.Task[None] | None = None
        try:
            self._handle = pidfd.open_process(pid)
        except ProcessLookupError:
            self._handle = -1

    def kill(self, number: signal.Signals = signal.SIGKILL) -> None:
        if self._handle >= 0:
            with contextlib.suppress(ProcessLookupError):
                pidfd.send_signal(self._handle, number)

    async def end(self) -> int:
        """Kill the process and wait for its end; return its exit code."""
        self.kill()
        async with asyncio.timeout(20):
            return await asyncio.shield(self.ended)

    def over(self, code: int) -> None:
        if self._handle >= 0:
            os.close(self._handle)
            self._handle = -1
        if not self.ended.done():
            self.ended.set_result(code)


class Processes:
    """The fork server, and all running processes that it has forked."""

    def __init__(self, server: asyncio.subprocess.Process, control: socket.socket) -> None:
        self.server = server
        self.seconds = 0.0
        """Processor time of the processes that have ended."""
        self._control = control
        self._asked: deque[asyncio.Future[Process]] = deque()
        self._running: dict[int, Process] = {}

    @classmethod
    @contextlib.asynccontextmanager
    async def open(cls, planted: str = "") -> AsyncIterator[Processes]:
        ours, theirs = socket.socketpair()
        environment = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": f"{ROOT}/operator:{ROOT}/trainer:{ROOT}",
            "PYTHONDONTWRITEBYTECODE": "1",
            "OMP_NUM_THREADS": "1",
            "OPENBLAS_NUM_THREADS": "1",
            "FEDTRAIN_PLANTED": planted,
        }
        with ours:
            with theirs:
                server = await asyncio.create_subprocess_exec(
                    sys.executable,
                    *("-m", "tests.faults.forkserver"),
                    stdin=theirs,
                    env=environment,
                    start_new_session=True,
                )
            ours.setblocking(False)
            reader, writer = await asyncio.open_connection(sock=ours)
            processes = cls(server, ours)
            processes._writer = writer
            listening = asyncio.create_task(processes._listen(reader))
            try:
                yield processes
            finally:
                server.kill()  # the kernel kills the child processes when the fork server dies
                await server.wait()
                listening.cancel()
                await asyncio.gather(listening, return_exceptions=True)
                writer.close()

    _writer: asyncio.StreamWriter

    async def start(
        self, role: str, environment: Mapping[str, str], log: pathlib.Path, *arguments: Any
    ) -> Process:
        asked: asyncio.Future[Process] = asyncio.get_running_loop().create_future()
        self._asked.append(asked)
        wanted = {
            "role": role,
            "environment": {"PATH": os.environ["PATH"], **environment},
            "log": str(log),
            "arguments": arguments,
        }
        self._writer.write(json.dumps(wanted).encode() + b"\n")
        return await asked

    async def _listen(self, reader: asyncio.StreamReader) -> None:
        while line := await reader.readline():
            said = json.loads(line)
            if "pid" in said:
                process = self._running[said["pid"]] = Process(said["pid"])
                asked = self._asked.popleft()
                # The run that requested this process has ended in the meantime
                if asked.cancelled():
                    process.kill()
                else:
                    asked.set_result(process)
            elif "ended" in said:
                self.seconds += said["seconds"]
                self._running.pop(said["ended"]).over(said["code"])
        for asked in self._asked:
            asked.set_exception(RuntimeError("the fork server is gone"))


async def start_plainly(environment: Mapping[str, str], log: pathlib.Path) -> Process:
    """Start `python -m fedoperator` without the fork server."""
    with log.open("a") as output:
        started = await asyncio.create_subprocess_exec(
            sys.executable,
            *("-m", "fedoperator"),
            env={
                "PATH": os.environ["PATH"],
                "PYTHONPATH": f"{ROOT}/operator:{ROOT}/trainer",
                **environment,
            },
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    process = Process(started.pid)

    async def wait() -> None:
        process.over(await started.wait())

    process.waiting = asyncio.create_task(wait())
    return process
