"""`python -m tests.support.forking.server KIND FD` forks programs for the clients of a socket."""

import atexit
import ctypes
import fcntl
import gc
import importlib
import io
import marshal
import os
import resource
import runpy
import secrets
import select
import signal
import socket
import sys
import tempfile
import threading
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

from devcluster import pidfd
from fedtrain.common import short_process
from tests.support.forking import programs

IDLE_SECONDS = 300
"""A server exits after so long without work, because one with torch holds half a gigabyte."""

_PR_SET_PDEATHSIG = 1
_LIBC = ctypes.CDLL(None)
_LIMITS = [getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")]


@dataclass(frozen=True, slots=True)
class Fork:
    pid: int
    client: socket.socket
    lifeline: int


class Server:
    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self._forks: dict[int, Fork] = {}  # by a descriptor that is readable once they have ended

    def serve(self) -> None:
        while True:
            ready = select.select([self._listener, *self._forks], [], [], IDLE_SECONDS)[0]
            if not ready and not self._forks:
                return
            for handle, fork in list(self._forks.items()):
                # Waiting for a killed fork frees its locks before its successor can start.
                if handle in ready or is_readable(fork.lifeline):
                    self._reap(handle)
            if self._listener in ready:
                self._start(self._listener.accept()[0])

    def _start(self, client: socket.socket) -> None:
        message, fds, _, _ = socket.recv_fds(client, 1 << 18, 253)
        if not message:  # the client was killed
            client.close()
            return
        lifeline, *fds = fds
        pid = os.fork()
        if pid == 0:
            self._close_descriptors()
            client.close()
            os.close(lifeline)
            become(marshal.loads(message), fds)
        for fd in fds:
            os.close(fd)
        # The kernel kills the fork at the moment when the client's end of the lifeline is closed.
        fcntl.fcntl(lifeline, fcntl.F_SETOWN, pid)
        fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
        if is_readable(lifeline):
            os.kill(pid, signal.SIGKILL)
        self._forks[pidfd.open_process(pid)] = Fork(pid, client, lifeline)
        tell(client, pid)

    def _reap(self, handle: int) -> None:
        fork = self._forks.pop(handle)
        tell(fork.client, os.waitstatus_to_exitcode(os.waitpid(fork.pid, 0)[1]))
        fork.client.close()
        os.close(fork.lifeline)
        os.close(handle)

    def _close_descriptors(self) -> None:
        self._listener.close()
        for handle, fork in self._forks.items():
            fork.client.close()
            os.close(fork.lifeline)
            os.close(handle)


def is_readable(fd: int) -> bool:
    return bool(select.select([fd], [], [], 0)[0])


def tell(client: socket.socket, number: int) -> None:
    try:
        client.send(marshal.dumps(number))
    except ConnectionError:
        return  # the client was killed, and its fork with it


def become(request: dict[str, Any], fds: list[int]) -> NoReturn:
    """Turn this fork into the process that the client stands for, and run its program."""
    try:
        _take_over(request, fds)
        _renew_randomness()
        _renew_kubeconfig()
        _run(request["words"])
        code = 0
    except SystemExit as end:
        code = end.code or 0
        if not isinstance(code, int):
            print(code, file=sys.stderr)
            code = 1
    except BaseException as error:
        sys.last_value = error
        sys.excepthook(*sys.exc_info())
        _exit(-signal.SIGINT if isinstance(error, KeyboardInterrupt) else 1)
    _exit(code)


def _take_over(request: dict[str, Any], fds: list[int]) -> None:
    _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    os.setsid()
    # A received descriptor may have the number that another is to get, so all move up first.
    above = max(*fds, *request["fds"]) + 1
    moved = [fcntl.fcntl(fd, fcntl.F_DUPFD, above) for fd in fds]
    for fd in fds:
        os.close(fd)
    for fd, number in zip(moved, request["fds"], strict=True):
        os.dup2(fd, number)
        os.close(fd)
    for limit in _LIMITS:
        resource.setrlimit(limit, resource.prlimit(request["client"], limit))
    for number in request["ignored"]:
        signal.signal(number, signal.SIG_IGN)
    os.chdir(request["folder"])
    os.umask(request["umask"])
    os.environ.clear()
    os.environ.update(request["environment"])
    tempfile.tempdir = None
    sys.executable = request["python"]


def _renew_randomness() -> None:
    """Draw again what each real process draws when it imports a module."""
    if numpy_random := sys.modules.get("numpy.random"):
        numpy_random.seed()
    if torch := sys.modules.get("torch"):
        torch.default_generator.seed()
    if transport := sys.modules.get("fedoperator.sites.agent.transport.client"):
        assert transport._AGENT_ID
        transport._AGENT_ID = secrets.token_hex(16)


def _renew_kubeconfig() -> None:
    """The Kubernetes clients read KUBECONFIG at import, but each test's agent has its own."""
    for name in ("kubernetes.config.kube_config", "kubernetes.aio.config.kube_config"):
        if name in sys.modules and "KUBECONFIG" in os.environ:
            assert hasattr(sys.modules[name], "KUBE_CONFIG_DEFAULT_LOCATION")
            sys.modules[name].KUBE_CONFIG_DEFAULT_LOCATION = os.environ["KUBECONFIG"]


def _run(words: list[str]) -> None:
    """Do what Python does with these arguments."""
    program = programs.drop_options(words)
    options = words[: -len(program)]
    _open_streams(is_buffered="-u" not in options and not os.environ.get("PYTHONUNBUFFERED"))
    is_module = program[0] == "-m"
    sys.path[:0] = os.environ["PYTHONPATH"].split(os.pathsep)
    if "-P" not in options and not os.environ.get("PYTHONSAFEPATH"):
        sys.path.insert(0, os.getcwd() if is_module else str(Path(program[0]).resolve().parent))
    if is_module:
        for name in (program[1], f"{program[1]}.__main__"):
            if not hasattr(sys.modules.get(name), "__path__"):
                sys.modules.pop(name, None)  # or runpy would warn that it is imported already
        sys.argv = program[1:]
        runpy.run_module(program[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv = program
        runpy.run_path(program[0], run_name="__main__")


def _open_streams(*, is_buffered: bool) -> None:
    for fd, name in enumerate(("stdin", "stdout", "stderr")):
        old = getattr(sys, name)
        buffering = -1 if is_buffered or fd == 0 else 0
        binary = open(fd, "wb" if fd else "rb", buffering, closefd=False)  # noqa: SIM115
        new = io.TextIOWrapper(
            binary, old.encoding, old.errors, line_buffering=fd == 2, write_through=not is_buffered
        )
        setattr(sys, name, new)
        setattr(sys, f"__{name}__", new)


def _exit(code: int) -> NoReturn:
    """End as Python does, but without freeing every imported module."""
    try:
        threading._shutdown()
        atexit._run_exitfuncs()
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        if code < 0:
            signal.signal(-code, signal.SIG_DFL)
            signal.raise_signal(-code)
        os._exit(code)


def main(kind: str, fd: str) -> None:
    _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    hidden = {} if kind == "recipes" else {"hide": ()}  # only the recipes hide packages
    with short_process.import_quickly(**hidden):
        for module in programs.IMPORTS[kind]:
            importlib.import_module(module)
    atexit.unregister(gc.unfreeze)
    assert threading.active_count() == 1, "a fork would lose the other threads"
    for path in os.environ["PYTHONPATH"].split(os.pathsep):
        sys.path.remove(path)  # each fork has the paths of its client
    Server(socket.socket(fileno=int(fd))).serve()
    os._exit(0)  # or Triton would report its frozen objects as leaks


if __name__ == "__main__":
    main(*sys.argv[1:])
