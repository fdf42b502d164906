"""A *keeper* forks one task, reports its end, and kills what it leaves.

Only the keeper reads the request, so no task finds another one's variables in its memory. Keepers
outlive the server, so that a task can still save its round after `fedtrain run` was killed.
"""

import contextlib
import ctypes
import json
import os
import signal
import socket
import threading
from collections.abc import Set
from typing import NoReturn

from fedtrain.contract import FORK_MESSAGE_BYTES, MARKER_ENV
from fedtrain.supervisor import process

_PR_SET_PDEATHSIG = 1  # <linux/prctl.h>
_LIBC = ctypes.CDLL(None)


def fork_task(read_variables: Set[str], connection: int, *streams: int) -> list[str]:
    """Become the keeper of a task. Returns only in the task's process, with its arguments.

    Args:
        read_variables: Those that the imports have asked for. A task that has its own value for one
            gets no answer, and so starts as a new process.
        streams: The task's descriptors from 0 on, which are below all that the server has received.
    """
    # A scheduler may signal every process, but the keeper must outlast the task's checkpoint.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    os.setsid()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    with socket.socket(fileno=connection) as client:
        request = json.loads(client.recv(FORK_MESSAGE_BYTES))
        if not read_variables.isdisjoint(request["environment"].keys() - {MARKER_ENV}):
            os._exit(0)
        _replace_mark(request["environment"][MARKER_ENV])
        os.environ.update(request["environment"])
        process.adopt_orphans()
        if pid := os.fork():
            os.setpgid(pid, pid)
            _keep(pid, client, request["hangup"])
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


def _keep(pid: int, client: socket.socket, hangup: int) -> NoReturn:
    """Report the task's pid and its exit code. If the client ends, send the task `hangup`."""

    def signal_without_client() -> None:
        with contextlib.suppress(ConnectionError):
            client.recv(1)
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, hangup)

    with contextlib.suppress(ConnectionError):
        client.send(b"%d" % pid)
    threading.Thread(target=signal_without_client).start()
    code = process.wait_for_child(pid)
    process.kill_descendants()
    with contextlib.suppress(ConnectionError):
        client.send(b"%d" % code)
    os._exit(0)
