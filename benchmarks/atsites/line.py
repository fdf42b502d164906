"""The connections between an agent and nginx, which can break, and nginx's log of the requests."""

import contextlib
import socket
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from benchmarks.harness.relay import Relay

_AT_ONCE = struct.pack("ii", 1, 0)
"""The value of SO_LINGER with which `close` discards all bytes that the socket has not sent yet."""


class Line(Relay):
    """A relay between an agent and nginx, which can break all its connections at the same time."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self._present: set[socket.socket] = set()

    def join(self, agent: socket.socket, gateway: socket.socket) -> None:
        for end in (agent, gateway):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _AT_ONCE)
        self._present |= {agent, gateway}
        try:
            super().join(agent, gateway)
        finally:
            self._present -= {agent, gateway}

    def cut(self) -> None:
        """Break all open connections between the agent and nginx."""
        for end in list(self._present):
            with contextlib.suppress(OSError):  # the connection has closed by itself meanwhile
                end.shutdown(socket.SHUT_RDWR)


@dataclass(frozen=True, slots=True)
class Logged:
    """A request in nginx's log. sent: the request's Content-Length. answered: bytes of the answer's
    body that nginx has sent."""

    method: str
    path: str
    status: int
    sent: int
    answered: int


def logged(log: Path) -> Iterator[Logged]:
    for line in log.read_text().splitlines():
        method, path, status, sent, answered = line.split()
        yield Logged(method, path, int(status), 0 if sent == "-" else int(sent), int(answered))
