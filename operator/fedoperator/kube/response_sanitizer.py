"""Sanitizes API responses before kopf parses them: lists as a whole, watches line by line."""

from collections.abc import AsyncIterator
from typing import Any

import aiohttp

from fedoperator.kube import json_depth


class Response(aiohttp.ClientResponse):
    """An HTTP response in which values of JSON that are nested too deeply become null."""

    async def start(self, connection: Any) -> aiohttp.ClientResponse:
        await super().start(connection)
        self.content = _LineReader(self.content)  # type: ignore[assignment]
        return self

    async def json(self, **_: Any) -> Any:
        """The JSON document without managedFields and pod templates, which no handler reads and
        which may take a megabyte in each object."""
        found = json_depth.loads(await self.read())
        for item in found.get("items") or () if isinstance(found, dict) else ():
            item["metadata"].pop("managedFields", None)
            (item.get("spec") or {}).pop("template", None)
        return found


class _LineReader:
    """A response body whose chunks consist of whole lines."""

    def __init__(self, content: aiohttp.StreamReader) -> None:
        self._content = content

    def __getattr__(self, name: str) -> Any:
        return getattr(self._content, name)

    async def iter_chunked(self, size: int) -> AsyncIterator[bytes]:
        rest = b""
        async for chunk in self._content.iter_chunked(size):
            *lines, rest = (rest + chunk).split(b"\n")
            if lines:
                yield b"".join(json_depth.truncate(line) + b"\n" for line in lines)
        # Drop an incomplete last line: kopf would fail on it, and the next watch resends it.
