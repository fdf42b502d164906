"""A connection to a training's hub, on the side of the caller: the operator or a resident pod.

Caller and hub share a token that neither of them sends. Caller and hub first send each other a
greeting in plain text, with a new random number. Every message after the greetings has a *seal*,
computed from the token, the greetings and all earlier messages of the same sender. An attacker may
answer at the hub's address (pod addresses are used again), relay the connection, or repeat old
messages. An attacker can break the connection, but does not learn the token, and neither end
accepts the attacker's messages. Only the token is secret; messages are not encrypted.

    The caller sends {"hello": {participant, carrier}, "number"}; an operator sends empty names.
    The hub answers with its own greeting, {"number"}.
    Caller and hub then send a seal before each message, first SEAL{"beat": 1}.

`fedtrain.hub.server` describes the messages between caller and hub. `call` imports the standard
library only, because the operator imports `call`, too.
"""

import contextlib
import hmac
import json
import secrets
import socket
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, BinaryIO

from fedtrain.common import backoff
from fedtrain.contract import HUB_BEAT, HUB_LINE_LIMIT, HUB_SILENCE

Message = Mapping[str, Any]

HEARTBEAT = b'{"beat": 1}'
"""The heartbeat message, which tells the other end that the sender is alive."""

GREETING_LIMIT = 1024
"""Longest message, in bytes, from a hub that is not yet authenticated."""

MIN_DELAY, MAX_DELAY = 0.02, 1.0
"""Shortest and longest time between two attempts to reach the hub, in seconds."""

_MAC_LENGTH = 64


def make_greeting(**fields: Any) -> bytes:
    return json.dumps({**fields, "number": secrets.token_hex(16)}).encode()


class Authenticator:
    """Makes and checks the seals (HMACs) of a connection's messages, from its token and greetings.

    Each seal depends on the sender's previous seal, and hub and caller begin with different seals.
    A sealed message is therefore valid once, at its place in the sequence, in one direction. Raises
    ValueError if the token has fewer than 16 bytes.
    """

    def __init__(self, token: bytes, hello: bytes, answer: bytes, *, is_hub: bool) -> None:
        if len(token) < 16:
            raise ValueError("there is no token of at least 16 bytes")
        self._key = hmac.digest(token, hello + b"\n" + answer, "sha256")
        hub, caller = self._mac(b"hub"), self._mac(b"caller")
        self._sent, self._received = (hub, caller) if is_hub else (caller, hub)

    def sign(self, text: bytes) -> bytes:
        """Return a line with `text` and its seal; lines must be sent in the order of sealing."""
        self._sent = self._mac(self._sent + text)
        return self._sent.hex().encode() + text + b"\n"

    def verify(self, line: bytes) -> bytes:
        """Check the seal of a received line, and return the line's text.

        Raises ValueError if the seal is wrong.
        """
        text = line[_MAC_LENGTH:]
        made = self._mac(self._received + text)
        if not hmac.compare_digest(made.hex().encode(), line[:_MAC_LENGTH]):
            raise ValueError("the other end does not know the token")
        self._received = made
        return text

    def _mac(self, data: bytes) -> bytes:
        return hmac.digest(self._key, data, "sha256")


class HubClient(ABC):
    """A connection to the hub. Threads open the connection, and reopen the connection if it breaks.

    The threads of a `HubClient` run until its method `close` is called. The constructor starts the
    threads, so a subclass calls the constructor of `HubClient` last.
    """

    def __init__(self, address: tuple[str, int], participant: str = "", carrier: str = "") -> None:
        self.address = address
        self._identity = {"participant": participant, "carrier": carrier}
        self._outbox: Sequence[Message] = ()
        self._sent: Sequence[Message] = ()
        self._closed = False
        self._changed = threading.Condition()
        """A condition variable that wakes waiting threads when `_to_say`, `_said` or `_closed`
        changes.

        No thread holds `_changed` during a send.
        """
        self._received_at = 0.0
        """Time of the last message from the hub."""
        threading.Thread(target=self._stay_connected, name="fedtrain-hub", daemon=True).start()

    @abstractmethod
    def read_token(self) -> bytes:
        """Read the token that caller and hub share, for each new connection. Raises OSError."""

    @abstractmethod
    def on_message(self, text: bytes) -> None:
        """Handle a message from the hub.

        Raises ValueError for an invalid message; `HubClient` then reconnects.
        """

    @abstractmethod
    def on_disconnect(self, why: str) -> None:
        """Handle a failed connection, before `HubClient` connects again. why: the error's text."""

    def send(self, messages: Sequence[Message], timeout: float = 0.0) -> None:
        """Set the messages for the hub, which `HubClient` sends again after each reconnect.

        `send` only stores the messages, so a hub that does not answer does not block the caller.
        patience: seconds to wait until the messages are sent.
        """
        with self._changed:
            self._outbox = messages
            self._changed.notify_all()
            if timeout:
                self._changed.wait_for(lambda: self._closed or self._sent is messages, timeout)

    def close(self) -> None:
        with self._changed:
            self._closed = True
            self._changed.notify_all()

    def _stay_connected(self) -> None:
        delays = backoff.delays(MIN_DELAY, MAX_DELAY)
        while not self._closed:
            try:
                with socket.create_connection(self.address, timeout=HUB_SILENCE) as connection:
                    # If no hub listens, the kernel may connect this socket to itself, on the hub's
                    # port.
                    if connection.getsockname() == connection.getpeername():
                        raise OSError("nothing listens there; the connection led back to itself")
                    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    with connection.makefile("rb") as stream:
                        auth = self._handshake(connection, stream)
                        delays = backoff.delays(MIN_DELAY, MAX_DELAY)
                        self._receive_loop(connection, stream, auth)
            except (OSError, ValueError, RuntimeError) as error:
                # Python raises RuntimeError if it cannot start a new thread.
                self.on_disconnect(str(error))
            time.sleep(next(delays))

    def _handshake(self, connection: socket.socket, stream: BinaryIO) -> Authenticator:
        """Exchange greetings with the hub. Raises ValueError if the other end is not the hub."""
        # The timer closes the connection if the hub's greeting takes too long; without it this
        # thread could wait for ever.
        timer = threading.Timer(HUB_SILENCE, _shut_down, [connection])
        timer.daemon = True
        timer.start()
        try:
            hello = make_greeting(hello=self._identity)
            connection.sendall(hello + b"\n")
            auth = Authenticator(
                self.read_token(), hello, _read_line(stream, GREETING_LIMIT), is_hub=False
            )
            auth.verify(_read_line(stream, GREETING_LIMIT))
            connection.sendall(auth.sign(HEARTBEAT))
            return auth
        finally:
            timer.cancel()

    def _receive_loop(
        self, connection: socket.socket, stream: BinaryIO, auth: Authenticator
    ) -> None:
        """Receive and handle the hub's messages until the connection breaks or is closed."""
        self._received_at = time.monotonic()
        threading.Thread(target=self._send_loop, args=(connection, auth), daemon=True).start()
        try:
            while not self._closed:
                text = auth.verify(_read_line(stream, HUB_LINE_LIMIT))
                self._received_at = time.monotonic()
                self.on_message(text)
        finally:
            _shut_down(connection)

    def _send_loop(self, connection: socket.socket, auth: Authenticator) -> None:
        """Send new messages, or heartbeats, to the hub until the connection breaks."""
        sent: Sequence[Message] = ()
        # After an OSError, the thread that receives messages connects to the hub again.
        with contextlib.suppress(OSError):
            # An attacker could prevent a timeout by sending single bytes, so check the time since
            # the last whole message.
            while not self._closed and time.monotonic() - self._received_at < HUB_SILENCE:
                with self._changed:
                    if self._outbox is sent and not self._closed:
                        self._changed.wait(HUB_BEAT)
                    outbox = self._outbox
                new = [json.dumps(message).encode() for message in outbox if message not in sent]
                for text in new or [HEARTBEAT]:
                    connection.sendall(auth.sign(text))
                sent = outbox
                with self._changed:
                    self._sent = sent
                    self._changed.notify_all()
        _shut_down(connection)


def _read_line(stream: BinaryIO, limit: int) -> bytes:
    """Return the next line that the hub sends.

    Raises OSError if no line arrives, and ValueError if the line is too long.
    """
    try:
        line = stream.readline(limit)
    except TimeoutError:
        raise OSError(f"nothing was heard for {HUB_SILENCE:.0f} s") from None
    if len(line) == limit:
        raise ValueError("a message is too long")
    if not line.endswith(b"\n"):
        raise OSError("the connection was closed")
    return line[:-1]


def _shut_down(connection: socket.socket) -> None:
    """Close the connection, so that neither end waits on it any longer."""
    with contextlib.suppress(OSError):  # the connection may be broken already
        connection.shutdown(socket.SHUT_RDWR)
