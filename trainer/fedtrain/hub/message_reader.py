"""Reads the messages (lines of JSON) that the hub gets from senders that it does not trust."""

import asyncio
import json
from typing import Any

from fedtrain.contract import HUB_SILENCE
from fedtrain.hub.client import Authenticator

READ_SIZE = 16 * 1024
"""Bytes that the hub reads from a connection at a time; a waiting sender costs about this much
memory.
"""

MAX_BRACKETS = 64
"""Limit for the opening brackets in a participant's message; fedtrain's own messages have four.

`MAX_BRACKETS` also limits how deep a message is nested, so that the hub can always encode it again.
"""


class MessageReader:
    """Reads the messages of one connection, and keeps only the current message in memory.

    seal: the `Authenticator` that checks the messages, or None until the caller has sent its greeting.
    """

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
        """Check the seal of a line and parse its message.

        Raises ValueError for a wrong seal or an invalid message.
        """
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
    """Parse a line of JSON.

    Raises ValueError if the line is no JSON object, is nested too deep, or has too many brackets.
    """
    if brackets is not None and line.count(b"{") + line.count(b"[") > brackets:
        raise ValueError(f"the message has more than {brackets} brackets")
    try:
        message = json.loads(line)
    except RecursionError:
        raise ValueError("the message is nested too deep") from None
    if not isinstance(message, dict):
        raise ValueError("the message is not a JSON object")
    return message
