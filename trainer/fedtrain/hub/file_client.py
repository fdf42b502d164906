"""Transfers folders from and to the hub's `file_server`, and waits out any outage."""

import contextlib
import errno
import json
import math
import os
import shutil
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import IO
from urllib.parse import quote

from fedtrain import contract
from fedtrain.common import backoff, file_status
from fedtrain.errors import DataError
from fedtrain.files import publication
from fedtrain.hub import spare_file
from fedtrain.hub.resident_client import explain_no_contact
from fedtrain.log import log

_BLOCK = 2**20
_DISK_ERRORS = (errno.ENOSPC, errno.EDQUOT, errno.EIO)
_SILENCE = 120.0
"""Seconds after which a transfer counts as broken. A busy disk at the hub may stall it a while."""


class FileClient:
    """A participant's client, with the address and the key in its environment.

    Methods raise DataError if the hub refuses a file, and OSError if the pod's own disk fails.

    Args:
        patience: For how many seconds the hub may say that no task is open for an upload, before
            that counts as a refusal. A new hub says so until it has heard from the operator.
    """

    def __init__(self, participant: str, *, patience: float = math.inf) -> None:
        self._patience = patience
        self._unwanted_since: float | None = None
        key = bytes.fromhex(os.environ[contract.FILES_KEY_ENV])
        # This requires a certificate and trusts none, so only the key can prove who the hub is.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.set_psk_client_callback(lambda _hint: (participant, key))
        self._connection = HTTPSConnection(
            os.environ[contract.FILES_ENV],
            timeout=contract.HUB_SILENCE,
            context=context,
            blocksize=_BLOCK,
        )

    def wait_for_contact(self) -> None:
        """Raises TryAgain unless the hub answers soon. A new pod has no work to lose, and may hold
        the very quota or node for which the hub waits."""
        self._retry(lambda: self._list(""), time.monotonic() + contract.FIRST_CONTACT_SECONDS)

    def download(
        self, folder: str, target: Path, *, with_state: bool = True, sync: bool = False
    ) -> None:
        """Copy the files that `target` lacks. `with_state` includes those of the strategy."""

        def download_once() -> None:
            for name, size in self._list(folder).items():
                file = target / name
                is_here = file_status.is_file(file) and file.stat().st_size == size
                if not is_here and (with_state or not contract.is_state_file(name)):
                    self._download_file(f"{folder}/{name}", file, sync)

        self._retry(download_once)

    def measure(self, folder: str) -> int:
        """The bytes of a folder's files."""
        return sum(self._retry(lambda: self._list(folder)).values())

    def read(self, path: str) -> bytes:
        """A small file, which is empty if the hub lacks it."""
        return self._retry(lambda: self._request("GET", path).read())

    def upload(self, folder: str, files: Sequence[Path]) -> None:
        """Send an output, whose receipt must come last, unless the hub has published it."""

        def upload_once() -> None:
            for path in () if self._list(folder) else files:
                with path.open("rb") as file:
                    self._request("PUT", f"{folder}/{path.name}", file).read()

        self._retry(upload_once)

    def confirm(self, folder: str, receipt: Path) -> None:
        """Ask whether the hub has published an output, and the round still accepts it."""

        def confirm_once() -> None:
            with receipt.open("rb") as file:
                self._request("PUT", f"{folder}/{contract.RECEIPT_FILE}", file).read()

        self._retry(confirm_once)

    def _list(self, folder: str) -> dict[str, int]:
        response = self._request("GET", f"{folder}/")
        body = response.read()
        return json.loads(body) if response.status == HTTPStatus.OK else {}

    def _download_file(self, path: str, target: Path, sync: bool) -> None:
        """Continue whatever an earlier try has left. A digest covers each large file."""
        publication.make_folder(target.parent)
        partial = target.with_name(f"{contract.TEMPORARY_PREFIX}{target.name}")
        start = partial.stat().st_size if file_status.exists(partial) else 0
        response = self._request("GET", path, headers={"Range": f"bytes={start}-"})
        if response.status != HTTPStatus.PARTIAL_CONTENT:
            start = 0
            if path.startswith(contract.GLOBAL_FOLDER) and target.match(spare_file.MODEL_FILES):
                spare_file.move_to(partial)
        partial.touch()
        with partial.open("r+b") as file:
            file.seek(start)
            try:
                shutil.copyfileobj(response, file, _BLOCK)
            finally:
                file.truncate()  # The next try continues at the file's end.
            if response.status == HTTPStatus.NOT_FOUND or response.length:
                raise HTTPException(f"the download of {path} broke off")
            if sync:
                file.flush()
                publication.sync(file)
        partial.replace(target)

    def _request(
        self,
        method: str,
        path: str,
        file: IO[bytes] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> HTTPResponse:
        """The response to a success or NOT_FOUND. Raises HTTPException if a retry may help."""
        if self._connection.sock is None:
            self._connection.connect()
        self._connection.sock.settimeout(_SILENCE)
        if file is not None:
            headers = {"Content-Length": str(os.fstat(file.fileno()).st_size)}
        self._connection.request(method, f"/{quote(path)}", file, headers or {})
        response = self._connection.getresponse()
        if response.status in (HTTPStatus.OK, HTTPStatus.PARTIAL_CONTENT, HTTPStatus.NOT_FOUND):
            return response
        why = response.read().decode(errors="replace")
        is_refused = response.status in (HTTPStatus.BAD_REQUEST, HTTPStatus.FORBIDDEN)
        if response.status == HTTPStatus.CONFLICT:
            self._unwanted_since = self._unwanted_since or time.monotonic()
            is_refused = time.monotonic() - self._unwanted_since >= self._patience
        if is_refused:
            raise DataError("FileRefused", f"the hub refuses {path}: {why}")
        raise HTTPException(why or response.reason)

    def _retry[T](self, transfer: Callable[[], T], until: float = math.inf) -> T:
        hub, last = self._connection, ""
        for delay in backoff.delays(0.05, 5.0):
            try:
                with contextlib.closing(hub):
                    return transfer()
            except (OSError, HTTPException) as error:
                is_disk = type(error) is OSError and error.errno in _DISK_ERRORS
                if is_disk or getattr(error, "filename", None):
                    raise
                if time.monotonic() >= until:
                    raise explain_no_contact(hub.host, hub.port, str(error)) from error
                if str(error) != last:
                    last = str(error)
                    log(f"cannot transfer files with the hub: {last}; retrying")
            time.sleep(delay)
        raise AssertionError("the delays never end")
