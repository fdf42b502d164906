"""Runs a function in a forked child process and collects its result through a pipe."""

import contextlib
import gc
import os
import signal
import traceback
from collections.abc import Callable
from typing import NoReturn

OUT_OF_MEMORY = 3
"""Exit code of a child whose function raised MemoryError."""


def fork_process() -> int:
    """Like `os.fork`, but the child never collects the objects that it inherits.

    The destructor of one, such as a process group of torch, may wait forever for a thread that
    only the parent has.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        pid = os.fork()
        if pid == 0:
            gc.freeze()
        return pid
    finally:
        if was_enabled:
            gc.enable()


class Child:
    """A child process that runs `job`. Forking is only safe while the parent has a single thread.

    Call `read` whenever `pipe` is readable, then `wait`; `output` then holds the job's result.
    With `close_fds`, the child closes all inherited files except the standard streams.
    """

    def __init__(self, job: Callable[[], bytes], *, close_fds: bool = False) -> None:
        self.output = bytearray()
        self.pipe, write_end = os.pipe()
        self.pid = fork_process()
        if self.pid == 0:
            self._run(job, write_end, close_fds)
        os.close(write_end)

    def read(self) -> bool:
        """Append the available bytes to `output`; return False at the end of the pipe."""
        data = os.read(self.pipe, 1 << 20)
        self.output += data
        return bool(data)

    def wait(self) -> int:
        """Reap the child and return its exit code, or -N if signal N killed it."""
        os.close(self.pipe)
        return os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])

    def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, signal.SIGKILL)
        self.wait()

    def _run(self, job: Callable[[], bytes], pipe: int, close_fds: bool) -> NoReturn:
        code = 1
        try:
            # Otherwise a signal for the child would run the parent's handler or wake its loop.
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            os.close(self.pipe)
            if close_fds:
                pipe = os.dup2(pipe, 3)
                os.closerange(4, 65536)
            result = memoryview(job())
            while result:
                result = result[os.write(pipe, result) :]
            code = 0
        except MemoryError:
            code = OUT_OF_MEMORY
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(code)
