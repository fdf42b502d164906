"""`python -m fedtrain.recipes.fork_server MODULE [FLAG...]` imports a recipe once for many tasks.

`fedtrain run` starts it, and passes it the requests of `supervisor.fork_client` on standard input.
Its own output goes to a temporary file.

For each request it forks a *keeper*, which forks the task, reports its end and kills what it
leaves. Only the keeper reads the request, so no task finds another one's variables in its memory.
Keepers outlive the server, so that a task can still save its round after `fedtrain run` was killed.
"""

import contextlib
import ctypes
import importlib
import json
import multiprocessing
import os
import runpy
import signal
import socket
import sys
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn

from fedtrain.common.short_process import UNUSED, UNUSED_FOR_TEXT, exit_quickly, import_quickly
from fedtrain.contract import FORK_MESSAGE_BYTES, MARKER_ENV, RECIPE_OPTIONS
from fedtrain.supervisor import process

IDLE_SECONDS = 600
"""The server frees its memory after so long, since a new one costs only about 1% of that time."""

_PR_SET_PDEATHSIG = 1  # <linux/prctl.h>
_LIBC = ctypes.CDLL(None)


def main(module: str, *flags: str) -> None:
    with exit_quickly():
        files = _count_files()
        _import_recipe(module, flags)
        warnings = Path("/proc/self/fd/2").read_bytes()  # they belong in the log of every task
        if _count_files() > files or _has_other_threads():
            # A GPU's driver does both as soon as it is used. The launchers start as usual instead.
            sys.exit("the imports have opened a file or started a thread, so forking is not safe")
        if descriptors := _serve():
            sys.argv = _fork_task(*descriptors)
            _reseed_generators()
            sys.stderr.buffer.write(warnings)
            runpy.run_module(module, run_name="__main__", alter_sys=True)


def _import_recipe(module: str, flags: Sequence[str]) -> None:
    """Import what the recipe's `__main__` does, and PEFT if the recipe will need it."""
    with import_quickly(UNUSED if RECIPE_OPTIONS["images"].name in flags else UNUSED_FOR_TEXT):
        for name in ("torch", "fedtrain.recipes.script", f"{module}.recipe"):
            importlib.import_module(name)
        if "--lora" in flags:
            importlib.import_module("peft")


def _count_files() -> int:
    return len(os.listdir("/proc/self/fd"))


def _has_other_threads() -> bool:
    """Whether a fork would lose a thread. OpenBLAS has some too, but stops them before a fork."""
    if (pid := os.fork()) == 0:
        os._exit(0)
    os.waitpid(pid, 0)
    return len(os.listdir("/proc/self/task")) > 1


def _serve() -> list[int]:
    """Fork a keeper for each request, and return its descriptors there, or none in the server."""
    signal.signal(signal.SIGCHLD, _reap_keepers)
    with socket.socket(fileno=os.dup(0)) as requests, contextlib.suppress(TimeoutError):
        requests.settimeout(IDLE_SECONDS)
        while descriptors := socket.recv_fds(requests, 1, 4)[1]:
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


def _fork_task(connection: int, *streams: int) -> list[str]:
    """Become the keeper of a task. Returns only in the task's process, with its arguments."""
    # A scheduler may signal every process, but the keeper must outlast the task's checkpoint.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    os.setsid()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    with socket.socket(fileno=connection) as launcher:
        request = json.loads(launcher.recv(FORK_MESSAGE_BYTES))
        _replace_mark(request["environment"][MARKER_ENV])
        os.environ.update(request["environment"])
        process.adopt_orphans()
        if pid := os.fork():
            os.setpgid(pid, pid)
            _keep(pid, launcher)
    os.setpgid(0, 0)
    _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return list(request["arguments"])


def _replace_mark(mark: str) -> None:
    """Put the task's mark into /proc/PID/environ, by which `fedtrain run` finds its processes.

    That file shows the memory of the initial environment, which `os.environ` never changes. The
    server's own mark is padded, so that any task's fits in its place.
    """
    _LIBC.getenv.restype = ctypes.c_void_p
    name = os.fsencode(MARKER_ENV)
    place = (ctypes.c_char * len(os.environb[name])).from_address(_LIBC.getenv(name))
    place.raw = os.fsencode(mark).ljust(len(place), b"\0")


def _keep(pid: int, launcher: socket.socket) -> NoReturn:
    """Report the task's pid and then its exit code, and kill it if the launcher has gone."""

    def kill_without_launcher() -> None:
        with contextlib.suppress(ConnectionError):
            launcher.recv(1)
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)

    with contextlib.suppress(ConnectionError):
        launcher.send(b"%d" % pid)
    threading.Thread(target=kill_without_launcher).start()
    code = process.wait_for_child(pid)
    process.kill_descendants()
    with contextlib.suppress(ConnectionError):
        launcher.send(b"%d" % code)
    os._exit(0)


def _reseed_generators() -> None:
    """Draw again what the imports have drawn. Python's `random` does that itself after a fork."""
    import numpy as np
    import torch

    np.random.seed()
    torch.default_generator.seed()
    multiprocessing.current_process().authkey = os.urandom(32)


if __name__ == "__main__":
    main(*sys.argv[1:])
