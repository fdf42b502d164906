"""Fetches a global model from the gateway. After a broken connection, the agent requests only the
missing bytes."""

import errno
import functools
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from fedoperator.objects.remote import Unfit
from fedoperator.sites.agent.answers import Response
from fedoperator.sites.agent.client import Client
from fedoperator.sites.agent.errors import GatewayError
from fedoperator.sites.pieces import Piece, is_model_file
from fedtrain.contract import SERVER_FILE, parted_digest

BLOCK = 256 * 1024
"""Bytes that the agent reads from the connection at a time."""


class ModelDamaged(GatewayError):
    """The agent has fetched a global model twice, and neither copy had the model's digest."""


def fetched(
    client: Client, id: str, files: Mapping[str, int], folder: Path, digest: str | None
) -> None:
    """Fetch the global model for the work `id` into `folder`, unless the folder exists.

    files: name → size of each file of the model. digest: the model's digest, which the files must
    have, or None for files without a digest. A restarted agent fetches only the missing bytes.
    Raises Unfit for a file name that no model has, OSError if the disk is full, ModelDamaged,
    GatewayRefuses and AgentStops.
    """
    odd = [name for name in files if not is_model_file(name)]
    if odd:
        raise Unfit("OfferInvalid", f"files: {odd[0][:120]!r} is no name of a model's file")
    if folder.exists():
        return
    if digest is not None and not any(name.startswith(SERVER_FILE) for name in files):
        # The gateway sent no state of the strategy, which the second part of the digest covers.
        digest, _ = parted_digest(digest)
    arriving = folder.with_name(f".tmp-{folder.name}")
    for _ in range(2):
        arriving.mkdir(parents=True, exist_ok=True)
        arrived = sum(path.stat().st_size for path in arriving.iterdir())
        check_space(arriving, sum(files.values()) - arrived, "the global model")
        for name, size in files.items():
            fetch_file(client, ("offers", id, "model", name), arriving / name, size)
        problem = "" if digest is None else _problem(client, arriving, digest)
        if not problem:
            arriving.rename(folder)
            return
        shutil.rmtree(arriving)  # one digest covers all files, so any of them may be damaged
    raise ModelDamaged(problem)


def check_space(folder: Path, left: int, what: str) -> None:
    """Raise OSError if the disk has no space for the `left` missing bytes of a model."""
    free = shutil.disk_usage(folder).free
    if left > free:
        sentence = f"{what} needs {left} more bytes, and the disk has {free}"
        raise OSError(errno.ENOSPC, sentence, str(folder))


def fetch_file(client: Client, route: Sequence[str], path: Path, size: int) -> None:
    """Fetch the file at /v1/ROUTE, or only its missing bytes; never write more than `size`."""
    path.touch()
    while path.stat().st_size != size:
        client.repeat(lambda: _fetch_rest(client, route, path, size))


def _fetch_rest(client: Client, route: Sequence[str], path: Path, size: int) -> None:
    start = path.stat().st_size
    if start > size:
        start = 0
    client.request(
        "GET",
        *route,
        headers={"Range": f"bytes={start}-"},
        read=functools.partial(_save, path, Piece(start, size, size)),
    )


def _save(path: Path, rest: Piece, response: Response) -> None:
    """Write the missing bytes of a file from the gateway's answer. Raises ValueError if the answer
    has other bytes than the missing ones."""
    if response.status == 200:  # a proxy may ignore `Range`, and send the whole file
        rest = Piece(0, rest.total, rest.total)
    elif response.headers.get("Content-Range") != rest.content_range:
        raise ValueError(f"the answer has other bytes of {path.name} than the agent asked for")
    left = rest.size
    if response.length_remaining not in (left, None):
        raise ValueError(f"{path.name} has another size")
    with path.open("r+b") as file:
        file.seek(rest.start)
        file.truncate()
        for block in response.stream(BLOCK, decode_content=False):
            left -= len(block)
            if left < 0:
                raise ValueError(f"{path.name} has more than {rest.total} bytes")
            file.write(block)
        file.flush()
        os.fsync(file.fileno())


def _problem(client: Client, folder: Path, digest: str) -> str:
    """Compute the digest of the model's files. Returns an empty text if it is `digest`, else a
    sentence about the difference.

    A separate process computes the digest, because the agent must use little memory.
    """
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
            output, _ = client.run(check.communicate).result()
        finally:
            check.kill()
    if check.returncode == os.EX_OK:
        return ""
    last = (output.decode(errors="replace").strip().splitlines() or [""])[-1]
    if check.returncode != 1:
        raise OSError(f"the check of {folder} ended with {check.returncode}: {last}")
    return last
