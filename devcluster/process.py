"""Starts processes in the background, records them in files, and stops them later.

After a crash or a reboot another process may have the same pid. A process's record therefore also
has the start time of the process and the id of the boot.
"""

import collections.abc
import dataclasses
import json
import os
import pathlib
import signal
import time

from devcluster import pidfd, report


@dataclasses.dataclass(frozen=True, slots=True)
class Identity:
    """Values that identify a process: no other process of this machine ever has the same values."""

    pid: int
    started: int
    boot: str


def identify(pid: int) -> Identity | None:
    """The identity of the process that has the pid now.

    Return None if no process has the pid, or if the process is a zombie.
    """
    try:
        # In /proc/PID/stat, the program's name, in parentheses, may contain spaces, so split only
        # the text after the name.
        fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return None
    if fields[0] in "ZX":
        return None
    boot = pathlib.Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return Identity(pid, int(fields[19]), boot)


def all_processes() -> collections.abc.Iterator[int]:
    for entry in pathlib.Path("/proc").iterdir():
        if entry.name.isdigit():
            yield int(entry.name)


@dataclasses.dataclass(frozen=True, slots=True)
class Record:
    """The file in which `up` records the process of a component and its fingerprint."""

    file: pathlib.Path

    def read(self) -> tuple[Identity, str] | None:
        """The recorded process, which may have ended, and the component's fingerprint.

        Return None without a record.
        """
        try:
            content = json.loads(self.file.read_text())
        except FileNotFoundError, json.JSONDecodeError:
            return None
        return Identity(**content["process"]), content["fingerprint"]

    def running(self) -> Identity | None:
        recorded = self.read()
        if recorded is None or identify(recorded[0].pid) != recorded[0]:
            return None
        return recorded[0]

    def start(
        self,
        command: collections.abc.Sequence[str | pathlib.Path],
        *,
        log: pathlib.Path,
        fingerprint: str = "",
    ) -> None:
        """Start a process in its own session, so that it survives Ctrl-C and the end of
        devcluster.
        """
        log.parent.mkdir(parents=True, exist_ok=True)
        self.file.parent.mkdir(parents=True, exist_ok=True)
        # conda-forge's Python lacks the argument `setsid`. The program of that name keeps the pid.
        words = ["setsid", *map(str, command)]
        append = os.O_WRONLY | os.O_CREAT | os.O_APPEND
        pid = os.posix_spawnp(
            words[0],
            words,
            os.environ,
            file_actions=[
                (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
                (os.POSIX_SPAWN_OPEN, 1, log, append, 0o644),
                (os.POSIX_SPAWN_DUP2, 1, 2),
            ],
        )
        identity = identify(pid)
        if identity is None:
            raise report.DevclusterError(f"{command[0]} ended at once\n{report.tail(log)}")
        content = {"process": dataclasses.asdict(identity), "fingerprint": fingerprint}
        self.file.write_text(json.dumps(content))

    def stop(self, *, seconds: float = 10) -> None:
        """End the recorded process if it runs, with SIGTERM first. Remove the process's record."""
        process = self.running()
        if process is not None:
            end([process], seconds=seconds)
        self.file.unlink(missing_ok=True)


def end(processes: collections.abc.Sequence[Identity], *, seconds: float) -> None:
    """Send SIGTERM to the processes, and SIGKILL after `seconds`.

    Return when all processes have ended.
    """
    for request, patience in ((signal.SIGTERM, seconds), (signal.SIGKILL, 10.0)):
        left = [process for process in processes if identify(process.pid) == process]
        for process in left:
            _signal(process, request)
        deadline = time.monotonic() + patience
        while any(identify(process.pid) == process for process in left):
            if time.monotonic() > deadline:
                break
            _reap()
            time.sleep(0.02)
    left = [process for process in processes if identify(process.pid) == process]
    if left:
        pids = ", ".join(str(process.pid) for process in left)
        raise report.DevclusterError(f"these processes cannot be killed: {pids}")


def kill_all(find: collections.abc.Callable[[], list[int]], *, what: str) -> None:
    """Kill the processes that `find` returns, until `find` returns none, since processes may fork
    before they are killed.
    """
    deadline = time.monotonic() + 20
    while pids := find():
        for pid in pids:
            identity = identify(pid)
            if identity is not None:
                _signal(identity, signal.SIGKILL)
        if time.monotonic() > deadline:
            raise report.DevclusterError(f"{what} cannot be killed: {pids}")
        _reap()
        time.sleep(0.05)


def _signal(process: Identity, number: signal.Signals) -> None:
    try:
        handle = pidfd.open_process(process.pid)
    except ProcessLookupError:
        return
    try:
        # While the pidfd is open, no other process gets the pid, so one check of the process's
        # identity is enough.
        if identify(process.pid) == process:
            pidfd.send_signal(handle, number)
    except ProcessLookupError:
        pass
    finally:
        os.close(handle)


def _reap() -> None:
    """Wait for child processes that have ended.

    Child processes stay as zombies until their parent waits for them.
    """
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        pass
