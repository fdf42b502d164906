"""The verified download that global models, patches, base models and results all go through.

Files arrive in a staging folder, where any later attempt resumes them, and which gets its final
name only once they are verified. A staging folder that nobody needs expires after a day.
"""

import contextlib
import errno
import functools
import os
import shutil
import stat
import time
from collections.abc import Callable, Container, Mapping
from concurrent.futures import as_completed
from dataclasses import dataclass
from pathlib import Path

from fedoperator.common.files import sync
from fedoperator.protocol.chunks import Chunk
from fedoperator.protocol.offers import InvalidOffer
from fedoperator.sites.agent.models import programs
from fedoperator.sites.agent.transport.chunk_sizing import MIN_CHUNK_BYTES
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import GatewayError
from fedoperator.sites.agent.transport.responses import Response
from fedoperator.sites.records import nofollow, storage
from fedtrain.common import file_status
from fedtrain.common.sizes import format_bytes
from fedtrain.contract import (
    MANIFEST_FILE,
    SCHEMA_FILE,
    SERVER_FILE,
    TEMPORARY_PREFIX,
    is_model_file,
    split_digest,
)

BLOCK_SIZE = 256 * 1024
"""Bytes that the agent reads from the connection at a time."""

MAX_CONCURRENT_FILES = 4

_READ_TWICE = (MANIFEST_FILE, SCHEMA_FILE)
"""No digest covers these small files, so only a second copy reveals that one is damaged."""

Endpoint = tuple[str, ...]
"""The parts of a URL's path below /v1."""

Retry = Callable[[GatewayClient, Callable[[], None]], None]
Sources = Mapping[Path, tuple[Endpoint, int]]
"""Path of each file → its route, and its size."""


class ModelDamaged(GatewayError):
    """The agent has fetched a global model twice, and neither copy had the model's digest."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifiedDownload:
    """The `files` of `what`, such as "the base model", whose paths are below the folder `staging`.

    `retry` repeats the request for one range, and `damaged` is raised if no copy is intact.
    """

    what: str
    staging: Path
    files: Sources
    retry: Retry = GatewayClient.retry
    damaged: type[GatewayError] = ModelDamaged

    def publish(self, client: GatewayClient, target: Path, verify: Callable[[], str]) -> None:
        """Fetch the files, and rename their folder to `target` unless `verify` describes a problem,
        in which case they are fetched once more."""
        for _ in range(2):
            self.fetch(client)
            if not (problem := verify()):
                self.staging.rename(target)
                return
            shutil.rmtree(self.staging)  # one digest covers all files, so any may be damaged
        raise self.damaged(problem)

    def fetch(self, client: GatewayClient, spare: int = 0) -> None:
        """Fetch the bytes that are missing, if that leaves `spare` bytes free on the disk."""
        self.staging.parent.mkdir(parents=True, exist_ok=True)
        nofollow.make_folder(self.staging.parent, self.staging)
        self._remove_unlisted()
        size = sum(size for _, size in self.files.values())
        check_space(self.staging, size + spare, self.what)
        copies = {p.with_name(f".copy-{p.name}"): p for p in self.files if p.name in _READ_TWICE}
        files = {**self.files, **{copy: self.files[path] for copy, path in copies.items()}}
        for _ in range(2):
            _fetch_files(client, files, self.retry)
            differing = [p for copy, p in copies.items() if copy.read_bytes() != p.read_bytes()]
            for path in (*copies, *differing):
                path.unlink()
            if not differing:
                return
        raise self.damaged(f"{differing[0].name} differs each time that it is downloaded")

    def _remove_unlisted(self) -> None:
        """Delete links, and what earlier attempts have left beyond `files`. A gateway could
        otherwise fill the disk by listing other files for each attempt."""
        folders = {parent for path in self.files for parent in path.parents} | {self.staging}
        for path, found in _stat_tree(self.staging).items():
            size = self.files[path][1] if path in self.files else -1
            is_part = stat.S_ISREG(found.st_mode) and found.st_size <= size
            if not (is_part or (stat.S_ISDIR(found.st_mode) and path in folders)):
                nofollow.remove(self.staging, path)


def locate(folder: Path, route: Endpoint, sizes: Mapping[str, int]) -> Sources:
    """The sources of the files that go from /v1/ROUTE/NAME to `folder`/NAME."""
    return {folder / name: ((*route, *name.split("/")), size) for name, size in sizes.items()}


def fetch_model(
    client: GatewayClient,
    route: Endpoint,
    files: Mapping[str, int],
    folder: Path,
    digest: str | None,
    retry: Retry = GatewayClient.retry,
    *,
    is_frequent: bool = False,
) -> None:
    """Download the model at /v1/ROUTE into `folder`, unless that exists, resuming if possible.

    `files` gives each file's size, and `digest` is verified if given. With `is_frequent`, the
    process that verifies it stays for the next model. Raises InvalidOffer for a bad
    file name, OSError if the disk is full, ModelDamaged, GatewayRejected and RequestCancelled.
    """
    invalid = [name for name in files if not is_model_file(name)]
    if invalid:
        raise InvalidOffer(f"files: {invalid[0][:120]!r} is not a valid model file name")
    if file_status.exists(folder):
        return
    staging = storage.unfinished_folder(folder)
    sources = locate(staging, route, files)
    download = VerifiedDownload(what="the model", staging=staging, files=sources, retry=retry)
    if digest is None:
        download.publish(client, folder, lambda: "")
        return
    # The second part of the digest covers the state of the strategy, which few sites get.
    has_state = any(name.startswith(SERVER_FILE) for name in files)
    expected = digest if has_state else split_digest(digest)[0]
    with programs.preload_module(client, "fedtrain.verify", keep=is_frequent) as verify:
        download.publish(client, folder, lambda: _verify_digest(verify, staging, expected))


def check_space(staging: Path, size: int, what: str) -> None:
    """Raise OSError unless the disk has space for the folder `staging` to grow to `size` bytes."""
    left, free = size - count_bytes(staging), shutil.disk_usage(staging).free
    if left > free:
        message = f"{what} needs {format_bytes(left)} more, and the disk has {format_bytes(free)}"
        raise OSError(errno.ENOSPC, message, str(staging))


def count_bytes(staging: Path) -> int:
    """How many bytes have arrived in a staging folder."""
    return sum(one.st_size for one in _stat_tree(staging).values() if stat.S_ISREG(one.st_mode))


def has_expired(staging: Path) -> bool:
    """Whether nothing has arrived for a day. A large model may take longer than a task may last."""
    written = max((one.st_mtime for one in _stat_tree(staging).values()), default=0.0)
    return time.time() - written > storage.UNUSED_RETENTION


def remove_abandoned(folder: Path, wanted: Container[str]) -> None:
    """Delete the expired staging folders `.tmp-NAME` in `folder` whose NAME is not `wanted`."""
    for path in folder.glob(f"{TEMPORARY_PREFIX}*"):
        if path.name.removeprefix(TEMPORARY_PREFIX) not in wanted and has_expired(path):
            nofollow.remove(folder, path)


def _stat_tree(folder: Path) -> dict[Path, os.stat_result]:
    """The status of a folder and of everything below it, without following links."""
    paths, found = [folder], {}
    for path in paths:
        with contextlib.suppress(FileNotFoundError):  # the download may be ending
            found[path] = path.lstat()
            paths += nofollow.list_folder(folder.parent, path)
    return found


def _fetch_files(client: GatewayClient, files: Sources, retry: Retry) -> None:
    """Fetch a few files at a time, because even the smallest one costs a round trip."""
    for path in files:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    client.meter.expect({path: (path.stat().st_size, size) for path, (_, size) in files.items()})
    waiting = iter(sorted(files.items(), key=lambda item: -item[1][1]))
    worker = client.fork(client.meter)

    def fetch_waiting() -> None:
        for path, (route, size) in waiting:
            while path.stat().st_size < size:
                retry(worker, functools.partial(_fetch_next_range, worker, route, path, size))
            sync(path)

    try:
        threads = [client.run_in_thread(fetch_waiting) for _ in range(MAX_CONCURRENT_FILES)]
        for thread in as_completed(threads):
            thread.result()
    finally:
        # After a failure, no other file may still be written when the next download begins.
        worker.cancel()


def _fetch_next_range(client: GatewayClient, route: Endpoint, path: Path, size: int) -> None:
    """Append a range to the file. Ranges shrink after failures, because a virus scanner holds back
    a response until it has all of it."""
    sizer, start = client.download_sizer, path.stat().st_size
    if start == size:  # the connection broke after the last byte
        return
    wanted = Chunk(start, min(start + sizer.size, size), size)
    started_at = time.monotonic() + max(0.0, client.pacer.remaining)
    try:
        client.request(
            "GET",
            *route,
            headers={"Range": f"bytes={wanted.start}-{wanted.stop - 1}"},
            read=functools.partial(_write_response, client, path, wanted),
        )
    except GatewayError:
        sizer.record_failure(wanted.size)
        if path.stat().st_size - start >= MIN_CHUNK_BYTES:
            client.pacer.record_response()  # a download that moves need not pause
        raise
    sizer.record_success(wanted.size, time.monotonic() - started_at)


def _write_response(client: GatewayClient, path: Path, wanted: Chunk, response: Response) -> None:
    """Write a range of a file. Raises ValueError if the response has a different range."""
    if response.status == 200:  # a proxy may ignore `Range`, and send the whole file
        wanted = Chunk(0, wanted.total, wanted.total)
    elif response.headers.get("Content-Range") != wanted.content_range:
        raise ValueError(f"the response has the wrong range of {path.name}")
    if response.length_remaining not in (wanted.size, None):
        raise ValueError(f"{path.name} has another size")
    client.raise_if_cancelled()
    with path.open("r+b") as file:
        offset = file.seek(wanted.start)
        file.truncate()
        for block in response.stream(BLOCK_SIZE, decode_content=False):
            client.raise_if_cancelled()
            offset += len(block)
            if offset > wanted.stop:
                raise ValueError(f"the response has more than {wanted.size} bytes of {path.name}")
            file.write(block)
            client.meter.record_bytes(path, offset)
    if offset != wanted.stop:
        raise ValueError(f"the response has too few bytes of {path.name}")


def _verify_digest(verify: programs.Run, folder: Path, digest: str) -> str:
    """Describe a digest mismatch, or return "". A subprocess keeps the agent's memory small."""
    code, last = verify([str(folder), "--digest", digest])
    if code == os.EX_OK:
        return ""
    if code != 1:
        raise OSError(f"the check of {folder} ended with {code}: {last}")
    return last
