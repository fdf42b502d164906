"""Downloads a global model from the gateway, resuming after a broken connection."""

import errno
import functools
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from fedoperator.resources.site_protocol import InvalidOffer
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import GatewayError
from fedoperator.sites.agent.transport.responses import Response
from fedoperator.sites.chunks import Chunk, is_model_file
from fedtrain.contract import SERVER_FILE, split_digest

BLOCK_SIZE = 256 * 1024
"""Bytes that the agent reads from the connection at a time."""


class ModelDamaged(GatewayError):
    """The agent has fetched a global model twice, and neither copy had the model's digest."""


def fetch_model(
    client: GatewayClient, offer_id: str, files: Mapping[str, int], folder: Path, digest: str | None
) -> None:
    """Download a task's global model into `folder`, unless that exists, resuming if possible.

    `files` gives each file's size, and `digest` is verified if given. Raises InvalidOffer for a bad
    file name, OSError if the disk is full, ModelDamaged, GatewayRejected and RequestCancelled.
    """
    invalid = [name for name in files if not is_model_file(name)]
    if invalid:
        raise InvalidOffer(f"files: {invalid[0][:120]!r} is not a valid model file name")
    if folder.exists():
        return
    if digest is not None and not any(name.startswith(SERVER_FILE) for name in files):
        # The gateway sent no state of the strategy, which the second part of the digest covers.
        digest, _ = split_digest(digest)
    staging = folder.with_name(f".tmp-{folder.name}")
    for _ in range(2):
        staging.mkdir(parents=True, exist_ok=True)
        arrived = sum(path.stat().st_size for path in staging.iterdir())
        check_space(staging, sum(files.values()) - arrived, "the global model")
        for name, size in files.items():
            fetch_file(client, ("offers", offer_id, "model", name), staging / name, size)
        problem = "" if digest is None else _verify_digest(client, staging, digest)
        if not problem:
            staging.rename(folder)
            return
        shutil.rmtree(staging)  # one digest covers all files, so any of them may be damaged
    raise ModelDamaged(problem)


def check_space(folder: Path, left: int, what: str) -> None:
    """Raise OSError if the disk has no space for the `left` missing bytes of a model."""
    free = shutil.disk_usage(folder).free
    if left > free:
        message = f"{what} needs {left} more bytes, and the disk has {free}"
        raise OSError(errno.ENOSPC, message, str(folder))


def fetch_file(client: GatewayClient, route: Sequence[str], path: Path, size: int) -> None:
    """Fetch the file at /v1/ROUTE, or only its missing bytes; never write more than `size`."""
    path.touch()
    while path.stat().st_size != size:
        client.retry(lambda: _fetch_remainder(client, route, path, size))


def _fetch_remainder(client: GatewayClient, route: Sequence[str], path: Path, size: int) -> None:
    start = path.stat().st_size
    if start > size:
        start = 0
    client.request(
        "GET",
        *route,
        headers={"Range": f"bytes={start}-"},
        read=functools.partial(_write_response, path, Chunk(start, size, size)),
    )


def _write_response(path: Path, rest: Chunk, response: Response) -> None:
    """Write the rest of a file. Raises ValueError if the response has a different range."""
    if response.status == 200:  # a proxy may ignore `Range`, and send the whole file
        rest = Chunk(0, rest.total, rest.total)
    elif response.headers.get("Content-Range") != rest.content_range:
        raise ValueError(f"the response has the wrong range of {path.name}")
    left = rest.size
    if response.length_remaining not in (left, None):
        raise ValueError(f"{path.name} has another size")
    with path.open("r+b") as file:
        file.seek(rest.start)
        file.truncate()
        for block in response.stream(BLOCK_SIZE, decode_content=False):
            left -= len(block)
            if left < 0:
                raise ValueError(f"{path.name} has more than {rest.total} bytes")
            file.write(block)
        file.flush()
        os.fsync(file.fileno())


def _verify_digest(client: GatewayClient, folder: Path, digest: str) -> str:
    """Describe a digest mismatch, or return "". A subprocess keeps the agent's memory small."""
    command = [sys.executable, "-P", "-m", "fedtrain.verify", str(folder), "--digest", digest]
    check = subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,  # Ctrl-C must end the agent, but not this process
    )
    with check:
        try:
            output, _ = client.run_in_thread(check.communicate).result()
        finally:
            check.kill()
    if check.returncode == os.EX_OK:
        return ""
    last = (output.decode(errors="replace").strip().splitlines() or [""])[-1]
    if check.returncode != 1:
        raise OSError(f"the check of {folder} ended with {check.returncode}: {last}")
    return last
