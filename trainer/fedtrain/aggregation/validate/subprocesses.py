"""Runs functions on untrusted data in child processes, so that a crash loses only one answer.

The parent process forks its children, because starting a thousand Python interpreters for a
thousand updates would take too long. The parent process has one thread while it forks. Each child
process has a limit for its address space, and answers through a pipe.
"""

import contextlib
import os
import resource
import selectors
import signal
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

_SIGNALS = (signal.SIGTERM, signal.SIGINT)


@dataclass(frozen=True, slots=True)
class Crashed:
    """A child process that ended without an answer; `message` says how the process ended."""

    message: str


@dataclass(slots=True)
class _Child:
    number: int
    pid: int
    pipe: int
    output: bytearray = field(default_factory=bytearray)


def run_in_subprocesses(
    jobs: Sequence[Callable[[], bytes]], parallelism: int, memory: int
) -> Iterator[tuple[int, bytes | Crashed]]:
    """Run each function in `jobs` in a child process; yield (its index, its result or a `Crashed`).

    memory: bytes of address space that a child process may use in addition to its parent's.
    """
    waiting = iter(enumerate(jobs))
    running: dict[int, _Child] = {}
    with selectors.DefaultSelector() as selector:
        try:
            while True:
                while len(running) < parallelism and (job := next(waiting, None)) is not None:
                    with _block_signals():
                        child = _start_child(*job, memory)
                        running[child.pid] = child
                    selector.register(child.pipe, selectors.EVENT_READ, child)
                if not running:
                    return
                for key, _ in selector.select():
                    child = key.data
                    data = os.read(child.pipe, 1 << 20)
                    child.output += data
                    if not data:
                        selector.unregister(child.pipe)
                        yield child.number, _reap_child(running.pop(child.pid))
        finally:
            for child in running.values():
                os.kill(child.pid, signal.SIGKILL)
                os.waitpid(child.pid, 0)
                os.close(child.pipe)


def _start_child(number: int, job: Callable[[], bytes], memory: int) -> _Child:
    reader, writing = os.pipe()
    pid = os.fork()
    if pid:
        os.close(writing)
        return _Child(number, pid, reader)
    code = 1
    try:
        os.close(reader)
        for one in _SIGNALS:
            signal.signal(one, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
        _limit_memory(memory)
        answer = memoryview(job())
        while answer:
            answer = answer[os.write(writing, answer) :]
        code = 0
    except MemoryError:
        code = 3
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(code)


def _limit_memory(memory: int) -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with contextlib.suppress(OSError, ValueError):
        pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[0])
        size = pages * resource.getpagesize() + memory
        resource.setrlimit(resource.RLIMIT_AS, (size, size))


def _reap_child(child: _Child) -> bytes | Crashed:
    os.close(child.pipe)
    _, status = os.waitpid(child.pid, 0)
    code = os.waitstatus_to_exitcode(status)
    if code == 0:
        return bytes(child.output)
    if code < 0:
        return Crashed(f"the inspection was killed by {signal.Signals(-code).name}")
    return Crashed("the inspection ran out of memory" if code == 3 else "the inspection crashed")


@contextlib.contextmanager
def _block_signals() -> Iterator[None]:
    """Block SIGTERM and SIGINT until the parent process has recorded the child that it starts."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
