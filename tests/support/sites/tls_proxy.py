"""Ends TLS for a gateway, and passes all connections on, as an ingress controller does.

    python tls_proxy.py SOCKET CERTIFICATE KEY HOST PORT

SOCKET: the file descriptor of the listening socket. HOST and PORT: the gateway's address.
"""

import asyncio
import contextlib
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def an_entrance(
    address: str, certificate: Path, key: Path, gateway: tuple[str, int]
) -> Iterator[str]:
    """Serve the gateway at a free port of the local address `address`; yield the port's URL."""
    with socket.create_server((address, 0)) as listening:
        words = (__file__, listening.fileno(), certificate, key, *gateway)
        program = subprocess.Popen(
            [sys.executable, *map(str, words)], pass_fds=[listening.fileno()]
        )
        try:
            yield f"https://{address}:{listening.getsockname()[1]}"
        finally:
            program.terminate()
            program.wait(timeout=10)


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    try:
        while data := await source.read(65536):
            target.write(data)
            await target.drain()
    finally:
        target.close()


async def _serve(listening: socket.socket, context: ssl.SSLContext, host: str, port: int) -> None:
    async def join(agent: asyncio.StreamReader, answers: asyncio.StreamWriter) -> None:
        gateway, requests = await asyncio.open_connection(host, port)
        # If one end breaks a connection, only the two copying tasks of this connection end.
        await asyncio.gather(
            _copy(agent, requests), _copy(gateway, answers), return_exceptions=True
        )

    async with await asyncio.start_server(join, sock=listening, ssl=context) as server:
        await server.serve_forever()


if __name__ == "__main__":
    number, certificate, key, host, port = sys.argv[1:]
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate, key)
    asyncio.run(_serve(socket.socket(fileno=int(number)), context, host, int(port)))
