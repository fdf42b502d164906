"""Reads request bodies, and writes uploaded chunks to disk as they arrive."""

import asyncio
import json
import os
import zlib
from collections.abc import Callable
from io import FileIO
from typing import Any

from aiohttp import web

from fedoperator.protocol.chunks import Chunk
from fedoperator.sites.gateway.errors import RequestError

BATCH_BYTES = 256 * 1024
"""Bytes buffered per request before writing; 1,000 sites may be uploading at once."""

READ_TIMEOUT = 60.0
"""Seconds without a byte after which the gateway gives a request up."""


async def read_text(request: web.Request) -> str:
    """The whole body of a small request. Raises RequestError."""
    try:
        async with asyncio.timeout(READ_TIMEOUT):
            return (await request.read()).decode()
    except UnicodeDecodeError as error:
        raise RequestError(400, "BodyInvalid", f"the body is not UTF-8: {error}") from error
    except TimeoutError as error:
        raise _timeout_error() from error


async def read_message[T](request: web.Request, parse: Callable[[Any], T], reason: str) -> T:
    """The message in a request's body. Raises RequestError, with `reason` if it is invalid."""
    try:
        return parse(json.loads(await read_text(request)))
    except (ValueError, RecursionError) as error:
        raise RequestError(400, reason, str(error)[:300]) from error


async def receive_chunk(request: web.Request, file: FileIO, chunk: Chunk) -> int:
    """Write the body to the chunk's place in the file, flush it, and return the body's CRC-32.

    Raises RequestError if the body has another length than the chunk, and ConnectionError if the
    connection breaks.
    """
    offset, crc = chunk.start, 0
    while batch := await _read_batch(request):
        if offset + len(batch) > chunk.stop:
            raise damaged_chunk_error(f"the chunk has more than {chunk.size} bytes")
        crc = await asyncio.to_thread(_write, file, batch, offset, crc)
        offset += len(batch)
    if offset != chunk.stop:
        raise damaged_chunk_error(f"the chunk has {offset - chunk.start} bytes, not {chunk.size}")
    sync = getattr(os, "fdatasync", os.fsync)  # macOS has no fdatasync
    await asyncio.to_thread(lambda: sync(file.fileno()))
    return crc


def damaged_chunk_error(message: str) -> RequestError:
    return RequestError(400, "DamagedPiece", f"{message}; send the chunk again")


async def _read_batch(request: web.Request) -> bytearray:
    """The next bytes of the request's body; empty at the end of the body."""
    batch = bytearray()
    try:
        while len(batch) < BATCH_BYTES and not request.content.at_eof():
            async with asyncio.timeout(READ_TIMEOUT):
                batch += await request.content.readany()
    except TimeoutError as error:
        raise _timeout_error() from error
    except OSError as error:  # the connection or its TLS failed, not the exchange's volume
        raise ConnectionResetError(str(error)) from error
    return batch


def _write(file: FileIO, data: bytearray, offset: int, crc: int) -> int:
    """Write the data at the offset `offset`. Returns the CRC-32 of the chunk so far.

    Each request has a `FileIO` of its own. If the request is cancelled, its closed `FileIO` refuses
    a late write. A file descriptor could belong to another file by then.
    """
    file.seek(offset)
    with memoryview(data) as view:
        written = 0
        while written < len(data):
            written += file.write(view[written:]) or 0
    return zlib.crc32(data, crc)


def _timeout_error() -> RequestError:
    return RequestError(
        408, "RequestStopped", f"no byte arrived for {READ_TIMEOUT:.0f} s; try again"
    )
