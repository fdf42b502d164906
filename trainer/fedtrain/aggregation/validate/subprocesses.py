"""Runs functions on untrusted data in child processes, so that a crash loses only one result.

The children are forked, because starting an interpreter for each of a thousand updates would take
too long. Each child has a limit on its address space.
"""

import contextlib
import resource
import selectors
import signal
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path

from fedtrain.common import fork

_SIGNALS = (signal.SIGTERM, signal.SIGINT)


@dataclass(frozen=True, slots=True)
class Crashed:
    """Stands in for the result of a child process that died."""

    message: str


def run_in_subprocesses(
    jobs: Sequence[Callable[[], bytes]], parallelism: int, memory: int
) -> Iterator[tuple[int, bytes | Crashed]]:
    """Run each function in `jobs` in a child process; yield (its index, its result or a `Crashed`).

    memory: bytes of address space that a child process may use in addition to its parent's.
    """
    waiting = enumerate(jobs)
    running: dict[int, fork.Child] = {}
    with selectors.DefaultSelector() as selector:
        try:
            while True:
                for number, job in islice(waiting, max(0, parallelism - len(running))):
                    with _block_signals():
                        running[number] = fork.Child(partial(_run_limited, job, memory))
                    selector.register(running[number].pipe, selectors.EVENT_READ, number)
                if not running:
                    return
                for key, _ in selector.select():
                    if not running[key.data].read():
                        selector.unregister(key.fd)
                        yield key.data, _reap(running.pop(key.data))
        finally:
            for child in running.values():
                child.kill()


def _run_limited(job: Callable[[], bytes], memory: int) -> bytes:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with contextlib.suppress(OSError, ValueError):
        pages = int(Path("/proc/self/statm").read_bytes().split()[0])
        size = pages * resource.getpagesize() + memory
        resource.setrlimit(resource.RLIMIT_AS, (size, size))
    return job()


def _reap(child: fork.Child) -> bytes | Crashed:
    code = child.wait()
    if code == 0:
        return bytes(child.output)
    if code < 0:
        return Crashed(f"the inspection was killed by {signal.Signals(-code).name}")
    cause = "ran out of memory" if code == fork.OUT_OF_MEMORY else "crashed"
    return Crashed(f"the inspection {cause}")


@contextlib.contextmanager
def _block_signals() -> Iterator[None]:
    """Block SIGTERM and SIGINT until the parent process has recorded the child that it starts."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
