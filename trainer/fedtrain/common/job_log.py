"""The log of the aggregator and the hub, with the time and memory measurements that it shows."""

import contextlib
import resource
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

from fedtrain.common.printable import escape_unprintable


def log(line: str) -> None:
    """Print one line, escaped so that text from a participant cannot forge lines or raise."""
    shown = escape_unprintable(line)
    print(shown.encode("ascii", "backslashreplace").decode(), flush=True)


@dataclass(slots=True)
class Stopwatch:
    """A clock that starts when it is created."""

    started: float = field(default_factory=time.monotonic)

    @property
    def seconds(self) -> float:
        return time.monotonic() - self.started

    def format_rate(self, nbytes: int) -> str:
        seconds = max(self.seconds, 1e-9)
        return f"{nbytes / 1e9:.2f} GB in {seconds:.1f} s, {nbytes / 1e9 / seconds:.2f} GB/s"


def peak_memory() -> int:
    """The peak resident memory of this process or any of its children, in bytes.

    We prefer VmHWM because ru_maxrss survives an exec, so it could be the parent's peak.
    """
    children = read_max_rss(resource.RUSAGE_CHILDREN)
    with contextlib.suppress(OSError):
        for line in Path("/proc/self/status").read_text(encoding="ascii").splitlines():
            if line.startswith("VmHWM:"):
                return max(children, int(line.split()[1]) * 1024)
    return max(children, read_max_rss(resource.RUSAGE_SELF))


def read_max_rss(who: int) -> int:
    """The ru_maxrss of `resource.getrusage` in bytes; Linux counts it in KiB."""
    return resource.getrusage(who).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
