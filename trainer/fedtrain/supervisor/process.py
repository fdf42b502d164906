"""Run one command: forward signals to it, reap its descendants, and kill those that it leaves.

In a pod, this runs as PID 1. Under `fedtrain run` it becomes a subreaper instead, so that
torchrun's workers cannot outlive it, although they have sessions of their own.
"""

import contextlib
import ctypes
import json
import os
import shutil
import signal
import socket
import tempfile
import threading
import time
from pathlib import Path
from types import FrameType
from typing import Any, Self

from fedtrain.contract import FORK_SERVERS_ENV, GRACE_ENV, OUTCOME_ENV, TIME_IS_UP, limit_saving
from fedtrain.supervisor.fork_client import Fork, ForkOffer
from fedtrain.supervisor.heartbeat import Beat, read_beats
from fedtrain.supervisor.outcome import Outcome, read_outcomes, was_published
lazy from fedtrain.supervisor.fork_choice import plan_fork

TAIL_BYTES = 16 * 1024
GRACE_SECONDS = 30.0
"""Default grace period of Kubernetes and torchrun, in seconds."""

_PR_SET_CHILD_SUBREAPER = 36  # <linux/prctl.h>


class ProcessGroup:
    """One command in its own process group; all its descendants become children of this process.

    Ranks that save on SIGTERM get that signal directly and have the whole grace period, because
    torchrun would kill them 30 s after its own SIGTERM. On exit, the context manager kills all
    descendants of the command and restores the signal handlers.
    """

    def __init__(self, environment: dict[str, str]) -> None:
        self.forwarded_signal = 0
        self._environment = environment
        self._pid = 0
        self._tail = bytearray()
        self._reader: threading.Thread | None = None
        self.prefix: Path | None = None
        """Prefix of the files in which the ranks report to this process."""
        self._signaled = threading.Event()
        self._grace_timer: threading.Timer | None = None
        self._has_given_up = False
        self._previous: dict[signal.Signals, Any] = {}

    def __enter__(self) -> Self:
        with contextlib.suppress(OSError):  # without a writable /tmp, only stderr explains errors
            self.prefix = Path(tempfile.mkdtemp(prefix="fedtrain-")) / "outcome"
            self._environment[OUTCOME_ENV] = str(self.prefix)
        for number in (signal.SIGTERM, signal.SIGINT):
            self._previous[number] = signal.signal(number, self._handle_signal)
        self._previous[TIME_IS_UP] = signal.signal(TIME_IS_UP, lambda *_: self._give_up_saving())
        adopt_orphans()
        return self

    def __exit__(self, *exception: object) -> None:
        if self._grace_timer is not None:
            self._grace_timer.cancel()
        kill_descendants()
        if self._reader is not None:
            self._reader.join(timeout=1.0)
        for number, handler in self._previous.items():
            signal.signal(number, handler)
        if self.prefix is not None:
            shutil.rmtree(self.prefix.parent, ignore_errors=True)

    def run(self, command: list[str]) -> int:
        """Run the command and return its exit code, or minus the signal that killed it.

        Raises OSError if the command cannot be started.
        """
        if self.forwarded_signal:
            return -self.forwarded_signal
        stderr = 2
        if not os.isatty(2):
            ours, stderr = os.pipe()
            self._reader = threading.Thread(target=self._copy_stderr, args=(ours,), daemon=True)
            self._reader.start()
        try:
            fork = self._request_fork(command, stderr)
            self._pid = fork.pid if fork else self._spawn(command, stderr)
        finally:
            if stderr != 2:
                os.close(stderr)
        self._forward_signal()  # forward a signal that came while the command started
        code = fork.wait() if fork else wait_for_child(self._pid)
        self._pid = 0
        if signal.SIGTERM in (self.forwarded_signal, -code) and self._ask_ranks_to_save():
            self._wait_for_saving_ranks()
        return code

    def _request_fork(self, command: list[str], stderr: int) -> Fork | None:
        if FORK_SERVERS_ENV not in self._environment:
            return None
        offer = ForkOffer(**json.loads(self._environment.pop(FORK_SERVERS_ENV)))
        with socket.socket(fileno=offer.descriptor) as servers:
            request = plan_fork(command, self._environment, Path.cwd(), offer)
            if request is None:
                return None
            return request.send(servers, (0, 1, stderr), signal.SIGKILL, self._signaled.is_set)

    def _spawn(self, command: list[str], stderr: int) -> int:
        return os.posix_spawnp(
            command[0],
            command,
            self._environment,
            file_actions=[] if stderr == 2 else [(os.POSIX_SPAWN_DUP2, stderr, 2)],
            setpgroup=0,
            # Python ignores SIGPIPE; the command must not inherit this setting.
            setsigdef=[signal.SIGPIPE],
        )

    def outcomes(self) -> tuple[Outcome, ...]:
        """The outcomes that the ranks left, the earliest first."""
        return () if self.prefix is None else read_outcomes(self.prefix)

    def kill(self) -> None:
        """End the command at once, with its hung ranks; `run` then returns."""
        self._signal(signal.SIGKILL, [beat.pid for beat in self._read_beats()])

    def _read_beats(self) -> list[Beat]:
        return [] if self.prefix is None else list(read_beats(self.prefix).values())

    def has_published(self) -> bool:
        """Whether the command reported that it published a result."""
        return self.prefix is not None and was_published(self.prefix)

    def tail(self) -> str:
        """The end of the command's standard error; empty if standard error is a terminal."""
        if self._reader is not None:
            self._reader.join(timeout=1.0)  # a daemon of the script may keep the pipe open
        return self._tail.decode(errors="replace")

    def linger(self, seconds: float) -> bool:
        """Sleep, and return whether a signal came; a signal ends the sleep at once."""
        return self._signaled.wait(seconds)

    def _handle_signal(self, number: int, frame: FrameType | None) -> None:
        if number == self.forwarded_signal == signal.SIGTERM:
            return  # a scheduler has signaled every process, and our parent has passed it on
        self.forwarded_signal = number
        self._signaled.set()
        self._forward_signal()

    def _forward_signal(self) -> None:
        if not self._pid or not self.forwarded_signal:
            return
        if self.forwarded_signal != signal.SIGTERM or not self._ask_ranks_to_save():
            self._signal(self.forwarded_signal, [])

    def _ask_ranks_to_save(self) -> bool:
        """Signal the ranks that save on SIGTERM, once, and return whether there were any."""
        if self._grace_timer is None and (saving := self._list_saving_ranks()):
            grace = float(self._environment.get(GRACE_ENV, GRACE_SECONDS))
            self._grace_timer = threading.Timer(limit_saving(grace), self._give_up_saving)
            self._grace_timer.daemon = True
            self._grace_timer.start()
            for pid in saving:
                _send(pid, signal.SIGTERM)
        return self._grace_timer is not None

    def _list_saving_ranks(self) -> list[int]:
        return [beat.pid for beat in self._read_beats() if beat.saves and _send(beat.pid, 0)]

    def _wait_for_saving_ranks(self) -> None:
        """Wait for ranks that outlive the command, as when SIGTERM has killed their shell."""
        while self._list_saving_ranks() and not self._has_given_up:
            time.sleep(0.02)
            with contextlib.suppress(ChildProcessError):  # macOS gives orphans to another process
                os.waitpid(-1, os.WNOHANG)

    def _give_up_saving(self) -> None:
        """Kill the ranks that have not saved in time, and terminate the rest of the command."""
        if self._grace_timer is None or self._has_given_up:
            return
        for pid in self._list_saving_ranks():
            _send(pid, signal.SIGKILL)
        self._signal(signal.SIGTERM, [])
        self._has_given_up = True

    def _signal(self, number: int, ranks: list[int]) -> None:
        """Signal the command's process group, and `ranks`, which torchrun puts in other groups."""
        for pid in ranks:
            _send(pid, number)
        if self._pid:
            # macOS denies the permission if the group has only processes that have exited.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._pid, number)

    def _copy_stderr(self, pipe: int) -> None:
        """Copy the command's standard error, and keep its end as the reason for a failure."""
        with contextlib.suppress(OSError), open(pipe, "rb", buffering=0) as stream:
            while chunk := stream.read(65536):
                self._tail += chunk
                del self._tail[:-TAIL_BYTES]
                while chunk:
                    chunk = chunk[os.write(2, chunk) :]


def _send(pid: int, number: int) -> bool:
    """Signal a process, and return whether it exists."""
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return False
    return True


def adopt_orphans() -> None:
    """Become the parent of all descendants that lose theirs, as PID 1 is anyway."""
    with contextlib.suppress(OSError, AttributeError):
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def wait_for_child(pid: int) -> int:
    """Reap children until `pid` has ended; return its exit code, or minus the fatal signal."""
    while True:
        ended, status = os.waitpid(-1, 0)
        if ended == pid:
            return os.waitstatus_to_exitcode(status)


def kill_descendants() -> None:
    """Kill all processes that the command left, as the kernel does at the end of a container."""
    for _ in range(100):
        try:
            children = Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
        except OSError:
            return
        if not children:
            return
        for child in children:
            with contextlib.suppress(OSError):
                os.kill(int(child), signal.SIGKILL)
                os.waitpid(int(child), 0)
