"""Makes a claim equal to a folder of this machine. `receiver` describes the protocol."""

import hashlib
import inspect
import json
import stat
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from fedoperator.client.volumes import receiver
from fedoperator.client.volumes.pod_exec import ExecError, ExecStream, Execute
from fedoperator.common.errors import UsageError
from fedtrain import contract
from fedtrain.common import file_status

Report = Callable[[int, int], None]
"""Takes the bytes that are done, and their total."""

# The source goes through stdin, because a command is a part of the URL, which proxies limit.
_BOOTSTRAP = "import json, sys; exec(json.loads(sys.stdin.buffer.readline()))"


class File(NamedTuple):
    size: int
    sha256: str
    is_executable: bool


@dataclass(frozen=True, slots=True)
class Folder:
    """A folder's files by their relative paths, with None for each subfolder."""

    path: Path
    entries: Mapping[str, File | None]

    @property
    def files(self) -> dict[str, File]:
        return {name: file for name, file in self.entries.items() if file}

    @property
    def size(self) -> int:
        return sum(file.size for file in self.files.values())

    @property
    def digest(self) -> str:
        """The digest of the files that are not hidden, as in spec.model.base.digest."""
        shown = {name: file for name, file in self.files.items() if "/." not in f"/{name}"}
        return contract.base_digest({name: file.sha256 for name, file in shown.items()})


def scan_folder(path: Path, report: Report) -> Folder:
    """List and hash a folder, following its links as a local run does. Raises UsageError."""
    entries: dict[str, File | None] = {}
    try:
        found = list(_walk(path, ()))
        done, total = 0, sum(one.stat().st_size for one in found if file_status.is_file(one))
        for one in found:
            name, status, digest = one.relative_to(path).as_posix(), one.stat(), hashlib.sha256()
            if stat.S_ISDIR(status.st_mode):
                entries[name] = None
                continue
            for chunk in _read_chunks(one, 0, status.st_size):
                digest.update(chunk)
                report(done := done + len(chunk), total)
            entries[name] = File(status.st_size, digest.hexdigest(), bool(status.st_mode & 0o100))
    except OSError as error:
        raise UsageError(f"cannot read {error.filename}: {error.strerror}") from error
    return Folder(path, entries)


def _walk(folder: Path, parents: tuple[Path, ...]) -> Iterator[Path]:
    if any(parent.is_relative_to(folder.resolve()) for parent in parents):
        raise UsageError(f"{folder} links to a folder that contains it; remove the link")
    if receiver.has_ledger(folder):
        raise UsageError(f"{folder} holds a privacy ledger, which a copy would fork; move it out")
    for path in sorted(folder.iterdir()):
        if not parents and path.name in receiver.IGNORED:
            continue
        if path.parts[-2:] == (".cache", "huggingface"):  # `hf download` notes its times there
            continue
        yield path
        if file_status.is_dir(path):
            yield from _walk(path, (*parents, folder.resolve()))
        elif not file_status.is_file(path):
            raise UsageError(f"{path} is a broken link or a special file; remove it")


def _read_chunks(path: Path, start: int, size: int) -> Iterator[bytes]:
    try:
        with path.open("rb") as file:
            file.seek(start)
            while start < size and (chunk := file.read(min(size - start, receiver.CHUNK))):
                start += len(chunk)
                yield chunk
            if start < size or file.read(1):
                raise UsageError(f"{path} has changed while it was being read")
    except OSError as error:
        raise UsageError(f"cannot read {path}: {error.strerror}") from error


class Transfer:
    """A claim that has been compared with a folder, and is unchanged until `send`.

    Attributes:
        missing: The folder's paths that the claim lacks, or has with other content.
        other: The claim's paths that `send` replaces or removes.
    """

    def __init__(self, stream: ExecStream, folder: Folder) -> None:
        self._stream, self._folder = stream, folder
        self._write(inspect.getsource(receiver))
        self._write(folder.entries)
        answer = self._read()
        self.missing: list[str] = answer["missing"]
        self.other: list[str] = answer["other"]

    def send(self, report: Report) -> int:
        """Make the claim equal to the folder, and return how many bytes that took."""
        self._write(True)
        offsets, sent, confirmed = self._read(), 0, 0
        files = {name: file for name, file in self._folder.files.items() if name in offsets}
        total = sum(file.size - offsets[name] for name, file in files.items())
        for name, file in files.items():
            for chunk in _read_chunks(self._folder.path / name, offsets[name], file.size):
                self._stream.write(chunk)
                report(sent := sent + len(chunk), total)
                if sent - confirmed >= 2 * receiver.WINDOW:
                    self._read()  # also shows an error, and answers the server's pings
                    confirmed += receiver.WINDOW
        while self._read():
            pass
        return sent

    def _write(self, message: object) -> None:
        self._stream.write(json.dumps(message).encode() + b"\n")

    def _read(self) -> Any:
        while not (line := self._stream.read_line().strip()):
            pass
        if isinstance(answer := json.loads(line), str):
            raise ExecError(answer)
        return answer


@contextmanager
def compare(execute: Execute, root: str, folder: Folder) -> Iterator[Transfer]:
    """Compare the pod's folder `root` with `folder`. Raises UsageError, as does the transfer."""
    with execute(["python", "-c", _BOOTSTRAP, root]) as stream:
        yield Transfer(stream, folder)
