"""The agent's end of the hub protocol, through which a resident script gets its next task.

`fedtrain.hub.server` describes the messages. The agent listens on one port. Behind it, each group
of resident processes has a `Channel` with a token of its own, so it can neither see nor report on
the tasks of another.
"""

import asyncio
import contextlib
import json
import os
import secrets
import socket
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from fedoperator.sites.records import nofollow
from fedtrain.contract import HUB_BEAT, ParticipantTask, encode_task, task_id
from fedtrain.hub.client import HEARTBEAT, Authenticator
from fedtrain.hub.message_reader import (
    MAX_BRACKETS,
    READ_SIZE,
    Handshakes,
    MessageReader,
    parse_message,
)

MAX_UNAUTHENTICATED = 128
"""Beyond this many connections without a token, the hub closes the oldest."""

MAX_RANKS = 1024
"""Beyond this many connections with the same token, the hub closes the oldest."""


@dataclass(slots=True, eq=False)
class Channel:
    """The hub's side of one group of resident processes.

    Args:
        message: What a rank gets when it connects. Only the hub's thread uses it, and `peers`.
    """

    token: str = field(default_factory=lambda: secrets.token_hex(16), repr=False)
    task_id: str = ""
    begun: str | None = None
    done: str | None = None
    message: bytes = HEARTBEAT
    peers: dict[asyncio.StreamWriter, Authenticator] = field(default_factory=dict)

    @property
    def has_begun(self) -> bool:
        """Whether the script has taken up the last assigned task."""
        return self.begun == self.task_id

    @property
    def is_done(self) -> bool:
        """Whether the script has published the result of the last assigned task."""
        return self.done == self.task_id

    def write_token(self, root: Path, path: Path, mode: int) -> None:
        """Write the token to `path` below `root`. Raises OSError."""
        nofollow.remove(root, path)
        with nofollow.open_folder(root, path.parent, create=True) as folder:
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
            with open(os.open(path.name, flags, mode, dir_fd=folder), "w") as file:
                file.write(self.token)


class LocalHub:
    """Hands one task at a time to all ranks of each script. It runs in a thread until `close`, and
    calls `wake` from there when a task is done. Raises OSError if it cannot listen."""

    def __init__(self, wake: Callable[[], None], host: str = "127.0.0.1", port: int = 0) -> None:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        listener = socket.create_server((host, port), family=family)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.address: tuple[str, int] = host, listener.getsockname()[1]
        self.wake = wake
        self._channels: Mapping[str, Channel] = {}
        # Only the hub's thread uses the attributes below.
        self._handshakes = Handshakes(MAX_UNAUTHENTICATED)
        self._stopped = asyncio.Event()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, args=(listener,), name="hub", daemon=True)
        self._thread.start()

    def admit(self, channels: Mapping[str, Channel]) -> None:
        """Accept new connections only for these, by the uid of the caller's workload."""
        self._channels = channels

    def assign(self, channel: Channel, task: ParticipantTask) -> None:
        """Send a task that the script has not had before, because it ignores an id it knows."""
        channel.task_id = task_id(task)
        message = json.dumps({"task": encode_task(task)}).encode()
        self._loop.call_soon_threadsafe(self._broadcast, channel, message)

    def end(self, channel: Channel) -> None:
        """Tell a script that there are no more tasks."""
        self._loop.call_soon_threadsafe(self._broadcast, channel, b'{"end": 1}')

    def close(self) -> None:
        """End all scripts, and stop listening. A rank that misses the message gets the same news
        from the closed port."""
        if self._thread.is_alive():
            for channel in self._channels.values():
                self.end(channel)
            self._loop.call_soon_threadsafe(self._stopped.set)
            self._thread.join()

    def _run(self, listener: socket.socket) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._serve(listener))

    async def _serve(self, listener: socket.socket) -> None:
        server = await asyncio.start_server(self._handle_connection, sock=listener, limit=READ_SIZE)
        with contextlib.closing(server):
            while not self._stopped.is_set():
                try:
                    await asyncio.wait_for(self._stopped.wait(), HUB_BEAT)
                except TimeoutError:
                    for channel in self._channels.values():
                        _send_to_all(channel, HEARTBEAT)

    def _broadcast(self, channel: Channel, message: bytes) -> None:
        """Send a message to all ranks, and keep it for those that connect later."""
        channel.message = message
        _send_to_all(channel, message)

    def _find_channel(self, hello: bytes) -> Channel:
        """Raises ValueError if the greeting names no workload with a channel."""
        caller = parse_message(hello, MAX_BRACKETS).get("hello")
        carrier = caller.get("carrier") if isinstance(caller, dict) else None
        if not isinstance(carrier, str) or (channel := self._channels.get(carrier)) is None:
            raise ValueError("the caller is unknown")
        return channel

    async def _handle_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        messages, channel = MessageReader(reader), Channel()

        def find_token(hello: bytes) -> bytes:
            nonlocal channel
            channel = self._find_channel(hello)
            return channel.token.encode()

        try:
            _, auth = await self._handshakes.accept(messages, writer, find_token)
            if len(channel.peers) >= MAX_RANKS:
                del channel.peers[oldest := next(iter(channel.peers))]
                oldest.transport.abort()
            channel.peers[writer] = auth
            writer.write(auth.sign(channel.message))
            while True:
                self._accept_report(channel, await messages.read_report())
        except EOFError, OSError, ValueError, asyncio.CancelledError:
            return  # a rank that is still running reconnects, and logs why
        finally:
            channel.peers.pop(writer, None)
            writer.transport.abort()

    def _accept_report(self, channel: Channel, message: Mapping[str, Any]) -> None:
        """Note a report on the current task. After a reconnect, a script repeats older ones too."""
        current = channel.task_id
        if message.get("report") == current:
            channel.begun = current
            if message.get("state") == "Succeeded":
                channel.done = current
                self.wake()


def _send_to_all(channel: Channel, message: bytes) -> None:
    for writer, auth in channel.peers.items():
        writer.write(auth.sign(message))
