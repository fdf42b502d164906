"""Serves the exchange volume over HTTPS to participants whose pods do not mount it.

    GET /FOLDER/      the names and sizes of a published folder's files, in JSON
    GET /FOLDER/NAME  one of these files
    PUT /OUTPUT/NAME  a file of a task's output

TLS 1.3 with a pre-shared key for each participant tells who calls, so there are no certificates.
`served_files` decides what the caller may do. The server has threads, and the hub must be able to
fork, so it runs in a process of its own.
"""

import json
import re
import shutil
import socket
import ssl
import sys
from collections.abc import Iterator, Mapping, Sequence
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from typing import Any
from urllib.parse import unquote

from fedtrain import contract
from fedtrain.common import atomic, file_status, fork
from fedtrain.errors import ExchangeError, FedtrainError, TryAgain
from fedtrain.hub.served_files import ServedFiles
from fedtrain.log import log

_BLOCK = 256 * 1024
"""Bytes that a transfer holds in memory; a thousand participants may download at once."""


class FileServerProcess:
    """Starts the server for the training's folder `root`. Raises OSError if it cannot listen."""

    def __init__(self, environment: Mapping[str, str], root: Path, host: str | None) -> None:
        self._open_tasks = Path.home() / "open-tasks.json"
        self.set_open_tasks([])
        base = Path(environment.get(contract.BASE_ENV, root / contract.BASE_FOLDER))
        files = ServedFiles(
            root=root,
            uid=contract.decode_task(environment[contract.TASK_ENV]).uid,
            open_tasks=self._open_tasks,
            base=base,
            base_claim=Path(environment.get(contract.BASE_CLAIM_ENV, base)),
        )
        port = int(environment[contract.FILES_ENV].rpartition(":")[2])
        with _Server(host, port, files, Path(environment[contract.FILES_KEY_ENV])) as server:
            self.child = fork.Child(server.serve_until_full)

    def set_open_tasks(self, task_ids: Sequence[str]) -> None:
        atomic.replace_file(self._open_tasks, json.dumps(task_ids))

    def explain_exit(self) -> FedtrainError:
        """Why the server has ended, once `child.pipe` is readable."""
        if self.child.read():
            return ExchangeError(
                "ExchangeFull", "an upload has filled the exchange volume; enlarge it"
            )
        return TryAgain("FileServerDied", "the hub's file server has ended")


class _Server(ThreadingTCPServer):
    daemon_threads = allow_reuse_address = True
    request_queue_size = 1024

    def __init__(self, host: str | None, port: int, files: ServedFiles, keys: Path) -> None:
        if host is None and socket.has_dualstack_ipv6():
            self.address_family = socket.AF_INET6
        super().__init__((host or "", port), _Handler)
        self.files = files
        self.keys = keys

    def serve_until_full(self) -> bytes:
        """A full volume ends the hub. The operator then blocks the training until there is room,
        and meanwhile the participants keep their updates, and no deadline runs."""
        self.serve_forever()
        return b"full"

    def handle_error(self, request: Any, client_address: Any) -> None:
        log(f"a file transfer with {client_address[0]} has ended early: {sys.exception()!r}")


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    timeout = 60
    disable_nagle_algorithm = True
    server: _Server

    def setup(self) -> None:
        # Each connection has its own context, because only the callback learns who calls.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.set_ciphersuites("TLS_AES_128_GCM_SHA256")  # the fastest for a pre-shared key
        context.num_tickets = 0
        context.set_psk_server_callback(self._read_key)
        self.request.settimeout(contract.HUB_SILENCE)
        self.request = context.wrap_socket(self.request, server_side=True)
        super().setup()

    def finish(self) -> None:
        super().finish()
        self.request.close()

    def log_message(self, format: str, *args: Any) -> None:
        """Log no requests, because the hub's log is also the aggregator's."""

    def _read_key(self, caller: str | None) -> bytes:
        """The key that the caller must have. Without one, the handshake fails."""
        if caller is None or not re.fullmatch("[-a-z0-9]{1,63}", caller):
            return b""
        self._participant, file = caller, self.server.keys / caller
        return bytes.fromhex(file.read_text()) if file_status.exists(file) else b""

    def do_GET(self) -> None:
        try:
            files, name = self.server.files.find(self._participant, unquote(self.path[1:]))
            if not name:
                sizes = {name: file.stat().st_size for name, file in files.items()}
                self._answer(HTTPStatus.OK, json.dumps(sizes))
                return
            size, source = files[name].stat().st_size, files[name].open("rb")
        except FileNotFoundError, NotADirectoryError, KeyError:
            self._answer(HTTPStatus.NOT_FOUND)
        except PermissionError as error:
            self._answer(HTTPStatus.FORBIDDEN, str(error))
        else:
            with source:
                wanted = re.fullmatch(r"bytes=(\d{1,18})-", self.headers.get("Range", ""))
                start = int(wanted[1]) if wanted and int(wanted[1]) < size else 0
                source.seek(start)
                self._send_headers(
                    HTTPStatus.PARTIAL_CONTENT if start else HTTPStatus.OK, size - start
                )
                shutil.copyfileobj(source, self.wfile, _BLOCK)

    def do_PUT(self) -> None:
        size = int(self.headers.get("Content-Length", 0))
        blocks = self._read_blocks(size)
        status, text = self._receive(size, blocks)
        for _ in blocks:  # a client reads the answer only after it has sent the whole file
            pass
        self._answer(status, text)

    def _receive(self, size: int, blocks: Iterator[bytes]) -> tuple[HTTPStatus, str]:
        output, _, name = unquote(self.path[1:]).rpartition("/")
        try:
            if (task := self.server.files.find_task(self._participant, output)) is None:
                return HTTPStatus.CONFLICT, "no open task has this output"
            self.server.files.receive(task, name, size, blocks)
        except contract.UploadRefused as error:
            return HTTPStatus.BAD_REQUEST, str(error)
        except OSError as error:
            log(f"cannot store the upload of {self._participant}: {error}")
            if contract.is_disk_full(error):
                self.server.shutdown()
            return HTTPStatus.SERVICE_UNAVAILABLE, str(error)
        return HTTPStatus.OK, ""

    def _read_blocks(self, size: int) -> Iterator[bytes]:
        while size > 0:
            block = self.rfile.read(min(_BLOCK, size))
            if not block:
                raise ConnectionResetError("the upload broke off")
            size -= len(block)
            yield block

    def _answer(self, status: HTTPStatus, text: str = "") -> None:
        body = text.encode(errors="replace")
        self._send_headers(status, len(body))
        self.wfile.write(body)

    def _send_headers(self, status: HTTPStatus, length: int) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(length))
        self.end_headers()
