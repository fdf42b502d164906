"""Hashes the data files, each only once for as long as it stays the same."""

import json
import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from blake3 import blake3

from fedtrain.common import atomic

ALGORITHM = "blake3"
"""A digest is its first 16 bytes, as `b3sum --length 16` prints them."""

_BLOCK = 1 << 20
_SETTLING_NS = 2_000_000_000
"""A file may change again without a new timestamp, within the resolution of its file system."""


def hash_files(folder: Path, names: Sequence[str], notes: Path) -> dict[str, str]:
    """The digest of each file's content. `notes` keeps them for the next call. Raises OSError.

    Copying tools can keep the size and the mtime of a changed file, but not its ctime.
    """
    before, settled, digests = _read_notes(notes), {}, {}
    for name in names:
        now, status = time.time_ns(), (folder / name).stat()
        signature = _sign(status)
        noted = before.get(name, [])
        is_known = noted[:-1] == signature
        digests[name] = noted[-1] if is_known else _hash_file(folder / name)
        if is_known or now - status.st_ctime_ns > _SETTLING_NS:
            settled[name] = [*signature, digests[name]]
    if settled != before:
        atomic.replace_file(notes, json.dumps(settled))
    return digests


def _sign(status: os.stat_result) -> list[int]:
    return [status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino]


def _read_notes(notes: Path) -> dict[str, list[Any]]:
    try:
        return {name: list(one) for name, one in json.loads(notes.read_bytes()).items()}
    except (FileNotFoundError, ValueError, TypeError, AttributeError):  # All are hashed again.
        return {}


def _hash_file(path: Path) -> str:
    digest = blake3()
    with path.open("rb") as file:
        while block := file.read(_BLOCK):
            digest.update(block)
    return digest.hexdigest(16)
