"""`python -m fedtrain.fork_server PROGRAM [DETAIL...]` imports a program once for many tasks.

`fedtrain run` starts it, and passes it the requests of `supervisor.fork_client` on standard input.
Its own output goes to a temporary file. For each request it forks a `keeper`, which forks the task.
If it fails, its tasks start as new processes instead.
"""

import contextlib
import os
import signal
import socket
import sys
from pathlib import Path

from fedtrain.common.short_process import exit_quickly
from fedtrain.contract import FORK_DESCRIPTORS
from fedtrain.fork_server import keeper, programs, safety

IDLE_SECONDS = 600
"""The server frees its memory after so long, since a new one costs only about 1% of that time."""


def main(program: str, *details: str) -> None:
    # A script may have left files open, so it has its own way to exit.
    with contextlib.nullcontext() if programs.is_script(program) else exit_quickly():
        with safety.watch_imports() as imports:
            run = programs.load(program, details)
        warnings = Path("/proc/self/fd/2").read_bytes()  # they belong in the log of every task
        if descriptors := _serve():
            sys.argv = keeper.fork_task(imports.variables, *descriptors)
            imports.reseed()
            sys.stderr.buffer.write(warnings)
            run()


def _serve() -> list[int]:
    """Fork a keeper for each request, and return its descriptors there, or none in the server."""
    signal.signal(signal.SIGCHLD, _reap_keepers)
    with socket.socket(fileno=os.dup(0)) as requests, contextlib.suppress(TimeoutError):
        requests.settimeout(IDLE_SECONDS)
        while descriptors := socket.recv_fds(requests, 1, FORK_DESCRIPTORS)[1]:
            if os.fork() == 0:
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                return descriptors
            for descriptor in descriptors:
                os.close(descriptor)
    return []


def _reap_keepers(*_: object) -> None:
    """With SIG_IGN instead, `time fedtrain run` would not count the tasks' CPU time."""
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


if __name__ == "__main__":
    main(*sys.argv[1:])
