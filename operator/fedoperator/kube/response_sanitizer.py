"""Sanitizes API responses before kopf parses them: lists as a whole, watches line by line.

kopf lists again after the event for an expired watch, but exits after any other error of a watch.
So each such error becomes that event, because Kubernetes' own clients recover from all of them.
"""

import json
import logging
from collections.abc import AsyncIterator
from http import HTTPStatus
from typing import Any

import aiohttp

from fedoperator.kube import json_depth

log = logging.getLogger(__name__)

_EXPIRED = json.dumps({"type": "ERROR", "object": {"code": HTTPStatus.GONE}}).encode()


class Response(aiohttp.ClientResponse):
    """An HTTP response in which values of JSON that are nested too deeply become null."""

    async def start(self, connection: Any) -> aiohttp.ClientResponse:
        await super().start(connection)
        has_expired = self.status == HTTPStatus.GONE and "watch" in self.url.query
        if has_expired:
            self.status = HTTPStatus.OK
        self.content = _LineReader(self.content, has_expired)  # type: ignore[assignment]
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

    def __init__(self, content: aiohttp.StreamReader, has_expired: bool) -> None:
        self._content = content
        self._has_expired = has_expired

    def __getattr__(self, name: str) -> Any:
        return getattr(self._content, name)

    async def iter_chunked(self, size: int) -> AsyncIterator[bytes]:
        if self._has_expired:
            yield _EXPIRED + b"\n"
            return
        rest = b""
        async for chunk in self._content.iter_chunked(size):
            *lines, rest = (rest + chunk).split(b"\n")
            if lines:
                yield b"".join(_sanitize_event(line) + b"\n" for line in lines)
        # Drop an incomplete last line: kopf would fail on it, and the next watch resends it.


def _sanitize_event(line: bytes) -> bytes:
    line = json_depth.truncate(line)
    if b'"ERROR"' not in line:  # This spares most events from being parsed twice.
        return line
    event = json.loads(line)
    if event["type"] != "ERROR":
        return line
    if event["object"].get("code") != HTTPStatus.GONE:
        log.warning("a watch failed, so it starts over: %s", event["object"].get("message"))
    return _EXPIRED
