"""Has a recipe's process forked by a server that has imported it, if `fedtrain run` offers that.

The launcher sends `fedtrain run` the command of the server that it needs, with its standard streams
and one end of a new connection. `fedtrain run` passes these on to that server, which is
`fedtrain.recipes.fork_server`. The connection carries the task's own arguments and variables, and
then two answers: the fork's pid and its exit code. The fork is killed if the connection closes.
"""

import json
import os
import signal
import socket
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from fedtrain.contract import (
    DATA_ENV,
    FORK_MESSAGE_BYTES,
    RECIPE_OPTIONS,
    RESERVED_ENV_PREFIXES,
    find_recipe,
)

_SERVER = "fedtrain.recipes.fork_server"
_IMPORT_FLAGS = ("--lora", RECIPE_OPTIONS["images"].name)
"""The arguments that change what a recipe imports."""
_OTHER_TASK_VARIABLES = (DATA_ENV, "TORCHELASTIC_RUN_ID", "TORCH_ELASTIC_SHUTDOWN_TIMEOUT")
_POLL_SECONDS = 0.1


@dataclass(frozen=True, slots=True)
class Fork:
    """A forked command, which leads a process group."""

    pid: int
    connection: socket.socket

    def wait(self) -> int:
        """Wait for it and its descendants; return its exit code, or minus the fatal signal."""
        with self.connection:
            self.connection.settimeout(None)
            return int(self.connection.recv(FORK_MESSAGE_BYTES) or -signal.SIGKILL)


def is_task_variable(name: str) -> bool:
    """Whether a variable is one that differs from task to task and that no import reads.

    All others are given to the server, because libraries read hundreds while they are imported. So
    tasks share a server only if they agree in those, which includes their GPUs and tokens.
    """
    return name.startswith(RESERVED_ENV_PREFIXES) or name in _OTHER_TASK_VARIABLES


def request_fork(
    servers: socket.socket,
    command: Sequence[str],
    environment: Mapping[str, str],
    stderr: int,
    should_stop: Callable[[], bool],
) -> Fork | None:
    """Start the command as a fork. Returns None if no server does that, or after `should_stop`."""
    python, program = Path(command[0]), command[2:]
    is_single_recipe = command[1:2] == ["-u"] and find_recipe(command[1:]) is not None
    # Another environment may have a fedtrain that speaks another protocol.
    if not is_single_recipe or python.parent != Path(sys.executable).parent:
        return None
    own = {name: value for name, value in environment.items() if is_task_variable(name)}
    flags = [flag for flag in _IMPORT_FLAGS if flag in program]
    server = {
        "arguments": [str(python), "-u", "-m", _SERVER, program[1], *flags],
        "environment": {name: value for name, value in environment.items() if name not in own},
        "folder": os.getcwd(),
    }
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    try:
        with theirs:
            ours.send(json.dumps({"arguments": program[1:], "environment": own}).encode())
            message = json.dumps(server, sort_keys=True).encode()
            socket.send_fds(servers, [message], [theirs.fileno(), 0, 1, stderr])
        answer = _await_answer(ours, should_stop)
        if not answer and should_stop():
            servers.send(message)  # Without descriptors, it asks for the server to be replaced.
    except OSError:  # the server or `fedtrain run` has ended, or the environment is too large
        answer = b""
    if not answer:
        ours.close()
        return None
    return Fork(int(answer), ours)


def _await_answer(connection: socket.socket, should_stop: Callable[[], bool]) -> bytes:
    """A new server answers only after its imports, which a signal must not have to wait for."""
    connection.settimeout(_POLL_SECONDS)
    while not should_stop():
        try:
            return connection.recv(FORK_MESSAGE_BYTES)
        except TimeoutError:
            continue
    return b""
