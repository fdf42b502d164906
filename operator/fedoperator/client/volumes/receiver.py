"""The pod's end of an upload, which takes the claim's folder as its argument.

The command sends this source, so that it fits any version of the image. Each line is JSON:

    -> {path: [size, sha256, is_executable], or null for a folder}
    <- {"missing": [path], "other": [path]}     nothing has been changed, and the sender may leave
    -> true
    <- {path: bytes that an earlier upload has left}
    -> the other bytes of these files           <- true for each WINDOW of bytes
    <- false                                    or, at any point, the text of an error

Files wait in a hidden folder until all of them have their digests. Empty lines are signs of life.
"""

import errno
import fcntl
import hashlib
import json
import os
import shutil
import signal
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

STAGING = ".fedtrain-upload"
IGNORED = (STAGING, ".git", "lost+found", ".snapshot")
"""Names at the top of a folder or a claim that are neither uploaded, compared nor removed."""

CHUNK = 2**18
WINDOW = 2**23
_SILENCE_LIMIT = 300
_LOCK_LIMIT = 60

Entries = Mapping[str, Any]
_output_lock = threading.Lock()


def hash_file(path: Path) -> Any:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256")


def has_ledger(root: Path) -> bool:
    """Whether the folder is a participant's scratch with a privacy ledger or a limit."""
    try:
        names = os.listdir(root / "privacy")
    except (FileNotFoundError, NotADirectoryError):
        return False
    return "lock" in names or "ledger.json" in names


def compare(root: Path, entries: Entries, below: str = "") -> Iterator[tuple[str, bool]]:
    """Each path on the claim, and whether it is as in `entries`. Other folders are not entered."""
    for path in sorted((root / below).iterdir()):
        name = below + path.name
        if name in IGNORED:
            continue
        if name not in entries or path.is_symlink():
            yield name, False
        elif entries[name] is None:
            yield name, path.is_dir()
            yield from compare(root, entries, f"{name}/") if path.is_dir() else ()
        else:
            size, sha256, _ = entries[name]
            has_size = path.is_file() and path.stat().st_size == size
            yield name, has_size and hash_file(path).hexdigest() == sha256


def _receive(staging: Path, files: Entries) -> dict[str, Path]:
    """Store and verify the files, and return where each one is."""
    staged = {
        name: staging / hashlib.sha256(json.dumps([name, *entry]).encode()).hexdigest()
        for name, entry in files.items()
    }
    for path in set(staging.iterdir()) - {*staged.values(), staging / "lock"}:
        path.unlink()
    offsets = {name: path.stat().st_size if path.exists() else 0 for name, path in staged.items()}
    begun = {name: hash_file(staged[name]) for name, offset in offsets.items() if offset}
    _send(offsets)
    total = 0
    for name, (size, sha256, is_executable) in files.items():
        digest, left = begun.pop(name, None) or hashlib.sha256(), size - offsets[name]
        flags, mode = os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o775 if is_executable else 0o664
        with open(os.open(staged[name], flags, mode), "ab") as file:
            while left > 0:
                chunk = _read(min(left, CHUNK, WINDOW - total % WINDOW))
                digest.update(chunk)
                file.write(chunk)
                left, total = left - len(chunk), total + len(chunk)
                if total % WINDOW == 0:
                    _send(True)
                if not left or total % (8 * WINDOW) == 0:  # unwritten pages count as memory
                    file.flush()
                    os.fsync(file.fileno())
        if digest.hexdigest() != sha256:
            staged[name].unlink()
            raise ValueError(f"{name!r} has arrived with another digest; did it change meanwhile?")
    return staged


def _publish(root: Path, entries: Entries, staged: dict[str, Path], other: Sequence[str]) -> None:
    for path in (root / name for name in other):
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
    folders = [root / name for name, entry in entries.items() if entry is None]
    for folder in folders:
        folder.mkdir(parents=True, exist_ok=True)
    for name, path in staged.items():
        path.rename(root / name)
    for folder in (*folders, root):
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.ENOTSUP):  # SMB cannot flush a folder
                raise
        finally:
            os.close(descriptor)


def _read(size: int | None = None) -> bytes:
    """Up to `size` bytes from the sender, or else a line."""
    signal.alarm(_SILENCE_LIMIT)
    data = sys.stdin.buffer.readline() if size is None else sys.stdin.buffer.read(size)
    signal.alarm(0)
    if not data:
        sys.exit("the sender has left")
    return data


def _send(message: object) -> None:
    line = b"\n" if message is None else json.dumps(message).encode() + b"\n"
    with _output_lock:
        while line:
            line = line[os.write(sys.stdout.fileno(), line) :]


def _keep_alive() -> None:
    while True:
        time.sleep(15)
        _send(None)


def main(root: Path) -> None:
    os.umask(0o002)
    signal.signal(signal.SIGALRM, lambda *_: sys.exit("the sender or another upload is stuck"))
    threading.Thread(target=_keep_alive, daemon=True).start()
    entries, staging = json.loads(_read()), root / STAGING
    if has_ledger(root):
        raise ValueError("it holds a privacy ledger, which must not be replaced; use another claim")
    found = dict(compare(root, entries))
    missing = [name for name in entries if not found.get(name)]
    other = [name for name, is_same in found.items() if not is_same]
    _send({"missing": missing, "other": other})
    _read()
    staging.mkdir(exist_ok=True)
    with (staging / "lock").open("w") as lock:
        signal.alarm(_LOCK_LIMIT)
        fcntl.flock(lock, fcntl.LOCK_EX)
        signal.alarm(0)
        staged = _receive(staging, {name: entries[name] for name in missing if entries[name]})
        _publish(root, entries, staged, other)
    shutil.rmtree(staging)
    _send(False)


def _report(failure: Exception) -> None:
    remedies = {
        errno.ENOSPC: "; enlarge the claim, or delete it and pass --claim-size",
        errno.EACCES: f"; let user {os.getuid()} or group {os.getgid()} write to the volume",
    }
    _send(f"{failure}{remedies.get(getattr(failure, 'errno', 0), '')}")
    while True:  # exiting with unread input could reset the connection, and lose the message
        _read(CHUNK)


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]))
    except (OSError, ValueError) as failure:
        _report(failure)
