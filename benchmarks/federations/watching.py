"""Starts the processes of a benchmark, limits their time, measures their memory, and ends them.

Linux only. The benchmark's process adopts orphans (PR_SET_CHILD_SUBREAPER), so that all processes
of a system stay its descendants until they end.
"""

import contextlib
import ctypes
import os
import resource
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

_PR_SET_CHILD_SUBREAPER = 36  # <linux/prctl.h>
_PAGE = os.sysconf("SC_PAGE_SIZE")


class TooLong(Exception):
    """A measured system, such as Flower, took longer than its time limit."""


def descendants(pid: int | None = None) -> list[int]:
    """The pids of all descendants of the process `pid`, or else of this process."""
    children: dict[int, list[int]] = {}
    for path in (pid / "stat" for pid in Path("/proc").glob("[0-9]*")):
        with contextlib.suppress(OSError, ValueError):
            fields = path.read_text().rpartition(")")[2].split()
            children.setdefault(int(fields[1]), []).append(int(path.parent.name))
    found, queue = [], [pid or os.getpid()]
    while queue:
        below = children.get(queue.pop(), [])
        found += below
        queue += below
    return found


def adopt_orphans() -> None:
    """Keep every process that this one starts among its descendants, even if its parent ends."""
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def read_rss(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * _PAGE


def read_pss(pid: int) -> int:
    """The proportional set size, whose sum counts a shared page once. It is slower to read."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return 1024 * sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))


def read_ticks(pid: int) -> int:
    """The clock ticks that a process has used, and the children that it has waited for."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15]))


def sum_descendants(read: Callable[[int], int]) -> int:
    total = 0
    for pid in descendants():
        with contextlib.suppress(OSError):  # it has exited since it was listed
            total += read(pid)
    return total


class Watch:
    """Measures all descendants of this process; `peak` is their peak memory together.

    By default, `peak` counts shared pages once for each process. At exit, `Watch` ends all
    descendants; `processor` is the processor time that they had used until then, in seconds.
    """

    def __init__(self, read: Callable[[int], int] = read_rss, interval: float = 0.1) -> None:
        self._read, self._interval = read, interval
        self.peak = 0
        self.processor = 0.0
        self._before = _processor_of_the_reaped()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._sample, daemon=True)

    def __enter__(self) -> Watch:
        adopt_orphans()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        # Ray does not wait for its workers, so their time can only be read while they run.
        running = sum_descendants(read_ticks) / os.sysconf("SC_CLK_TCK")
        self.processor = running + _processor_of_the_reaped() - self._before
        self._stop.set()
        self._thread.join()
        end()

    def _sample(self) -> None:
        while not self._stop.wait(self._interval):
            self.peak = max(self.peak, sum_descendants(self._read))


def end(grace: float = 15.0) -> None:
    """Send SIGTERM, then SIGKILL, to all descendants of this process; return when none is left."""
    begun = time.monotonic()
    for number in (signal.SIGTERM, signal.SIGKILL):
        until = time.monotonic() + grace
        while (pids := descendants()) and time.monotonic() < until:
            if time.monotonic() - begun < 0.1 or number == signal.SIGKILL:
                for pid in pids:
                    with contextlib.suppress(OSError):
                        os.kill(pid, number)
            _reap()
            time.sleep(0.1)


def _processor_of_the_reaped() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def _reap() -> None:
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


@contextlib.contextmanager
def log(path: Path) -> Iterator[int]:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    try:
        yield fd
    finally:
        os.close(fd)


def start(
    command: Sequence[str], folder: Path, environment: Mapping[str, str], name: str
) -> subprocess.Popen[bytes]:
    """Start the command in `folder`, and write its output to `name`.log in that folder."""
    with log(folder / f"{name}.log") as out:
        return subprocess.Popen(
            command,
            cwd=folder,
            env=dict(environment),
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            start_new_session=True,
        )


def until(condition: Callable[[], bool], limit: float, what: str) -> None:
    """Wait until `condition` returns True. Raises TooLong."""
    last = time.monotonic() + limit
    while not condition():
        if time.monotonic() > last:
            raise TooLong(f"{what} took more than {limit:.0f} s")
        time.sleep(0.02)
