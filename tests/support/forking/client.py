"""The `python` of the tests: it stands in for a forked program, or becomes a real interpreter.

The fork gets this process's arguments, environment, folder, descriptors and limits. This process
forwards signals to it and ends as it did, and the fork is killed if this process is. It starts
thousands of times, so it uses the built-in modules behind `signal` and `socket`, which load faster.
"""

import _signal
import _socket
import marshal
import os
import sys
import zlib

from tests.support.forking import programs

REAL_FILE = "real"
"""While this file is beside `python`, the running test wants real interpreters."""
_NOT_FORWARDED = (_signal.SIGKILL, _signal.SIGSTOP, _signal.SIGCHLD, _signal.SIGPIPE)


def describe_context() -> str:
    """What a fork cannot take over from a client, so that both must have it in common."""
    spaces = [os.readlink(f"/proc/self/ns/{name}") for name in ("mnt", "net")]
    return repr((os.geteuid(), os.getegid(), spaces))


def main(root: str, sockets: str, context: str) -> None:
    python, words = os.path.abspath(sys.argv[0]), sys.argv[1:]
    with open("/proc/self/environ", "rb") as file:  # Python has added to os.environ
        entries = os.fsdecode(file.read()).split("\0")
    environment = dict(entry.split("=", 1) for entry in entries if "=" in entry)
    wants_real = os.path.exists(os.path.join(os.path.dirname(python), REAL_FILE))
    if programs.CHOICE_ENV in environment:
        wants_real = environment[programs.CHOICE_ENV] == "no"
    has_terminal = any(map(os.isatty, range(3)))
    if not wants_real and not has_terminal and describe_context() == context:
        kind = programs.choose_server(words, environment, root)
        if kind is not None:
            _stand_in(sockets, kind, python, words, environment)
    os.execve(sys.executable, [sys.executable, *words], environment)


def _stand_in(
    sockets: str, kind: str, python: str, words: list[str], environment: dict[str, str]
) -> None:
    """Exit as the fork does. Returns if none was started, so a real interpreter can say why."""
    # The listing's own descriptor is closed again, and so fails the check.
    fds = [int(fd) for fd in os.listdir("/proc/self/fd") if os.path.lexists(f"/proc/self/fd/{fd}")]
    numbers = _signal.valid_signals()
    request = {
        "client": os.getpid(),
        "python": python,
        "words": words,
        "environment": environment,
        "folder": os.getcwd(),
        "umask": os.umask(0o022),
        "fds": fds,
        "ignored": [number for number in numbers if _signal.getsignal(number) == _signal.SIG_IGN],
    }
    os.umask(request["umask"])
    lifeline, _ = os.pipe()  # the server watches it to notice the end of this process
    rights = b"".join(fd.to_bytes(4, sys.byteorder) for fd in (lifeline, *fds))
    # The fork may run before this process knows its pid, so signals wait until then.
    mask = _signal.pthread_sigmask(_signal.SIG_BLOCK, numbers)
    try:
        server = _connect(sockets, kind, programs.select_variables(kind, environment))
        server.sendmsg([marshal.dumps(request)], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, rights)])
        pid = marshal.loads(server.recv(64))
        for number in numbers.difference(_NOT_FORWARDED):
            _signal.signal(number, lambda number, _: _forward(pid, number))
    except OSError, EOFError:  # the server has failed, or has just exited for lack of work
        return
    finally:
        _signal.pthread_sigmask(_signal.SIG_SETMASK, mask)
    for fd in fds:
        os.close(fd)  # or a pipe, a lock or a port would stay open after the fork has closed it
    answer = server.recv(64)
    code = marshal.loads(answer) if answer else -_signal.SIGKILL  # a fork dies with its server
    if code < 0:
        if -code != _signal.SIGKILL:
            _signal.signal(-code, _signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    os._exit(code)


def _forward(pid: int, number: int) -> None:
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return  # its exit code is on the way


def _connect(sockets: str, kind: str, variables: dict[str, str]) -> _socket.socket:
    """Connect to the server for these variables, which the master first starts if necessary."""
    name = f"{kind}-{zlib.crc32(repr(variables).encode()):x}"
    server = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    if server.connect_ex(f"{sockets}/{name}"):
        master = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        master.connect(f"{sockets}/master")
        master.send(marshal.dumps((name, kind, variables)))
        master.recv(1)
        server.connect(f"{sockets}/{name}")
    return server
