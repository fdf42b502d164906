"""Relays connections between an agent and its gateway, as proxies in a real network do.

A `Relay` passes bytes on, and may cut connections. A `Noise` relay changes one byte that it passes
on. A `Proxy` reads whole requests, as nginx does: it accepts bodies up to a limit, or answers by
itself. A `Tunnel` acts as a company's proxy, which opens a connection for each CONNECT request.
"""

import contextlib
import re
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from typing import Any, BinaryIO, Self


class Relay(socketserver.ThreadingTCPServer):
    """A context manager that relays connections to the port `gateway` of this machine.

    cuts: for each connection in turn, the number of bytes from the agent (or to the agent, if
    `down`) after which the connection breaks; later connections do not break.
    """

    daemon_threads = True
    block_on_close = False
    request_queue_size = 64

    def __init__(self, gateway: int, cuts: tuple[int, ...] = (), *, down: bool = False) -> None:
        self.gateway = gateway
        self.down = down
        self.passed = 0
        """Number of bytes that the relay has passed on from the agent, or to the agent if `down`.
        """
        self.connections = 0
        self._cuts = iter(cuts)
        self._lock = threading.Lock()
        super().__init__(("127.0.0.1", 0), None)  # type: ignore[arg-type]

    @property
    def port(self) -> int:
        return int(self.server_address[1])

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def finish_request(self, request: Any, client_address: Any) -> None:
        self.connections += 1
        with contextlib.suppress(OSError):
            self.serve(request)

    def serve(self, agent: socket.socket) -> None:
        """Serve one connection of the agent."""
        with socket.create_connection(("127.0.0.1", self.gateway)) as gateway:
            self.join(agent, gateway)

    def join(self, agent: socket.socket, gateway: socket.socket) -> None:
        """Pass bytes on in both directions, until one end closes or the connection is cut."""
        with self._lock:
            left = next(self._cuts, None)
        up = threading.Thread(
            target=self._pass, args=(agent, gateway, None if self.down else left), daemon=True
        )
        up.start()
        self._pass(gateway, agent, left if self.down else None)
        up.join()

    def carried(self, data: bytes) -> bytes:
        """The bytes that the relay passes on in place of `data`."""
        return data

    def _pass(self, source: socket.socket, target: socket.socket, left: int | None) -> None:
        counts = (source.getpeername()[1] == self.gateway) == self.down
        with contextlib.suppress(OSError):
            while data := source.recv(65536 if left is None else min(65536, left)):
                target.sendall(self.carried(data) if counts else data)
                if counts:
                    with self._lock:
                        self.passed += len(data)
                if left is not None:
                    left -= len(data)
                    if not left:
                        break
        for end in (source, target):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Noise(Relay):
    """A relay that changes one byte of a request's body, after the agent has sent half a MiB."""

    changes = 0

    def carried(self, data: bytes) -> bytes:
        with self._lock:
            # Leave small data unchanged, because they may be the head of a request.
            if self.changes or self.passed < 2**19 or len(data) < 2**12:
                return data
            self.changes += 1
        return data[:-1] + bytes([data[-1] ^ 1])


class Recorder(Relay):
    """Records all bytes that the agent sends. on_data: called before each block is passed on."""

    def __init__(self, gateway: int, on_data: Callable[[bytes], object] = len) -> None:
        super().__init__(gateway)
        self.recorded = bytearray()
        self._on_data = on_data

    def carried(self, data: bytes) -> bytes:
        self._on_data(data)
        self.recorded += data
        return data


class Proxy(Relay):
    """Reads one request of each connection, and refuses bodies with more than `limit` bytes.

    answers: complete answers that the proxy gives to the first requests, in place of the gateway.
    """

    def __init__(self, gateway: int, limit: int = 2**62, answers: tuple[bytes, ...] = ()) -> None:
        super().__init__(gateway)
        self.limit = limit
        self.sizes: list[int] = []
        """Sizes of the request bodies that the proxy has accepted, in bytes."""
        self.refused: list[int] = []
        self._answers = iter(answers)

    def serve(self, agent: socket.socket) -> None:
        with agent.makefile("rb") as stream:
            head = _head(stream)
            length = int((re.search(rb"(?i)content-length: (\d+)", head) or [0, 0])[1])
            if length > self.limit:
                self.refused.append(length)
                self._answer(agent, b"HTTP/1.1 413 Request Entity Too Large")
            elif answer := next(self._answers, None):
                self._answer(agent, answer)
            else:
                self.sizes.append(length)
                with socket.create_connection(("127.0.0.1", self.gateway)) as gateway:
                    gateway.sendall(head[:-2] + b"Connection: close\r\n\r\n")
                    for block in _blocks(stream, length):
                        gateway.sendall(block)
                    while data := gateway.recv(65536):
                        agent.sendall(data)

    def _answer(self, agent: socket.socket, answer: bytes) -> None:
        """Answer with a page before the body has arrived, and close the connection, like nginx."""
        page = b"<html>a page of the proxy</html>"
        head = b"\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % len(page)
        agent.sendall(answer + head + page)
        agent.shutdown(socket.SHUT_WR)
        while agent.recv(65536):
            pass


class Tunnel(Relay):
    """Connects each CONNECT request to the gateway, whatever host the request names."""

    def __init__(self, gateway: int) -> None:
        super().__init__(gateway)
        self.heads: list[str] = []
        """The CONNECT requests that the agent has sent."""

    def serve(self, agent: socket.socket) -> None:
        with agent.makefile("rb", buffering=0) as stream:
            self.heads.append(_head(stream).decode())
        agent.sendall(b"HTTP/1.1 200 Connection established\r\n\r\n")
        super().serve(agent)


def _head(stream: BinaryIO) -> bytes:
    """The lines of a request before its body."""
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        line = stream.readline()
        if not line:
            raise ConnectionError
        head += line
    return head


def _blocks(stream: BinaryIO, length: int) -> Iterator[bytes]:
    while length and (block := stream.read(min(length, 65536))):
        length -= len(block)
        yield block
