"""Reads the hub's incoming messages, which are lines of JSON from untrusted senders."""

import asyncio
import json
from typing import Any

from fedtrain.contract import HUB_SILENCE
from fedtrain.hub.client import Authenticator

READ_SIZE = 16 * 1024
"""Bytes read from a connection at a time, which is about what a waiting sender costs."""

MAX_BRACKETS = 64
"""Limits a participant's nesting, so the hub can re-encode its messages; ours have four."""


class MessageReader:
    """Reads one connection's messages, one at a time. `auth` is None until the greeting."""

    def __init__(self, reader: asyncio.StreamReader) -> None:
        self.auth: Authenticator | None = None
        self._reader = reader
        self._buffer = bytearray()

    async def read_message(self, limit: int, brackets: int | None = None) -> dict[str, Any]:
        """Return the next message of the connection.

        limit, brackets: largest number of bytes and of opening brackets in the message.
        Raises ValueError for an invalid message, and EOFError after the last message.
        """
        return self.decode(await self.read_line(limit), brackets)

    def decode(self, line: bytes, brackets: int | None = None) -> dict[str, Any]:
        """Verify and parse a line. Raises ValueError if its HMAC or its content is invalid."""
        return parse_message(line if self.auth is None else self.auth.verify(line), brackets)

    async def read_line(self, limit: int) -> bytes:
        """Return the connection's next line, as the sender wrote it.

        Raises ValueError if the line is too long or too late, and EOFError after the last line.
        """
        try:
            async with asyncio.timeout(HUB_SILENCE):
                return await self._read_line(limit)
        except TimeoutError:
            raise ValueError(f"it sent nothing for {HUB_SILENCE:.0f} s") from None

    async def _read_line(self, limit: int) -> bytes:
        known = 0
        while (end := self._buffer.find(b"\n", known)) < 0:
            if len(self._buffer) > limit:
                break
            known = len(self._buffer)
            piece = await self._reader.read(READ_SIZE)
            if not piece:
                raise EOFError
            self._buffer += piece
        if not 0 <= end <= limit:
            raise ValueError(f"the message has more than {limit} bytes")
        line = bytes(self._buffer[:end])
        del self._buffer[: end + 1]
        return line


def parse_message(line: bytes, brackets: int | None = None) -> dict[str, Any]:
    """Parse a JSON object. Raises ValueError if it is invalid or too deeply nested."""
    if brackets is not None and line.count(b"{") + line.count(b"[") > brackets:
        raise ValueError(f"the message has more than {brackets} brackets")
    try:
        message = json.loads(line)
    except RecursionError:
        raise ValueError("the message is nested too deep") from None
    if not isinstance(message, dict):
        raise ValueError("the message is not a JSON object")
    return message
