"""Has a command forked by a server that has imported its libraries, if `fedtrain run` offers that.

The client sends `fedtrain run` the command of the server that it needs, with the fork's standard
streams and one end of a new connection. `fedtrain run` passes these on to that server, which is
`fedtrain.fork_server`. The connection carries the task's own arguments and variables, and then two
answers: the fork's pid and its exit code. The fork gets a signal if the connection closes.

`fedtrain run` is a client itself for launchers and aggregators, and a launcher is for its script.
"""

import json
import signal
import socket
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass

from fedtrain.contract import FORK_MESSAGE_BYTES

_POLL_SECONDS = 0.1


@dataclass(frozen=True, slots=True, kw_only=True)
class ForkOffer:
    """What `fedtrain run` tells a launcher in FEDTRAIN_FORK_SERVERS.

    Attributes:
        descriptor: That of the socket for requests.
        own_variables: Those in which the participants differ.
        group: Scripts of different groups get different servers, and so different hash seeds.
            Otherwise an order that is taken from a set would agree here, and not on a cluster.
    """

    descriptor: int = -1
    own_variables: Sequence[str] = ()
    group: int = 0

    def encode(self) -> str:
        return json.dumps(asdict(self))


@dataclass(frozen=True, slots=True, kw_only=True)
class Server:
    """How to start a server. Tasks share one only if they agree in all of this.

    `fedtrain run` limits the number of servers of each `kind`.
    """

    arguments: list[str]
    environment: dict[str, str]
    folder: str
    kind: str


@dataclass(frozen=True, slots=True)
class Fork:
    """A forked command, which leads a process group."""

    pid: int
    connection: socket.socket

    def wait(self) -> int:
        """Wait for it and its descendants; return its exit code, or minus the fatal signal."""
        with self.connection:
            self.connection.settimeout(None)
            try:
                return int(self.connection.recv(FORK_MESSAGE_BYTES) or -signal.SIGKILL)
            except ConnectionResetError:  # its keeper was killed
                return -signal.SIGKILL


@dataclass(frozen=True, slots=True, kw_only=True)
class ForkRequest:
    """A fork's `sys.argv`, and the variables that it gets besides those of its server."""

    server: Server
    arguments: list[str]
    environment: dict[str, str]

    def send(
        self,
        servers: socket.socket,
        descriptors: Sequence[int],
        hangup: int,
        should_stop: Callable[[], bool],
    ) -> Fork | None:
        """Start the fork. Returns None if the server fails, or after `should_stop`.

        Args:
            descriptors: Those that the fork gets, under the numbers from 0 on.
            hangup: The signal that it gets if this process ends.
        """
        request = {"arguments": self.arguments, "environment": self.environment, "hangup": hangup}
        message = json.dumps(asdict(self.server), sort_keys=True).encode()
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        try:
            with theirs:
                ours.send(json.dumps(request).encode())
                socket.send_fds(servers, [message], [theirs.fileno(), *descriptors])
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
