"""Finds, locks, reads and writes the files of a privacy ledger; `ledger` says what they mean."""

import contextlib
import fcntl
import json
import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

from fedtrain.files import publication

FOLDER = "privacy"
LEDGER_FILE = "ledger.json"
COUNTS_FILE = "counts.json"
UNBOUNDED_FILE = "unbounded.json"
LIMIT_FILE = "limit.json"
SITE_FILE = "site"
VERSION = 1

T = TypeVar("T")


class LedgerError(ValueError):
    """A file of the ledger is damaged; the message names the file and the remedy."""


def find_site(folder: Path) -> Path | None:
    """The site's folder that is or contains `folder`, or None if its ledger stands alone. A link
    belongs to a site both if it is inside one and if it points into one."""
    around = (folder, Path(os.path.abspath(folder)).parent, folder.resolve().parent)
    return next((one.resolve() for one in around if (one / FOLDER / SITE_FILE).exists()), None)


def mark_site(folder: Path) -> None:
    """Make the ledgers in `folder` and its subfolders count together. Raises OSError."""
    path = folder / FOLDER / SITE_FILE
    if not path.exists():
        publication.make_folder(path.parent)
        with contextlib.suppress(FileExistsError), open(path, "x", encoding="utf-8") as file:
            file.write("The ledgers in all subfolders count towards one limit.\n")
        publication.sync_folder(path.parent)


def read_entries(folder: Path, name: str, kind: Callable[..., T]) -> tuple[T, ...]:
    document = read_document(folder, name)
    with parse_errors(folder, name):
        return () if document is None else tuple(kind(**entry) for entry in document["lines"])


def read_document(folder: Path, name: str) -> dict[str, Any] | None:
    """Read a file of the privacy ledger; return None if the file does not exist."""
    try:
        # A site's agent reads what scripts may write, so it must not wait for a pipe.
        descriptor = os.open(folder / FOLDER / name, os.O_RDONLY | os.O_NONBLOCK)
    except (FileNotFoundError, NotADirectoryError):
        return None
    with open(descriptor, "rb") as file, parse_errors(folder, name):
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise ValueError("it is not a regular file")
        document = json.loads(file.read())
        if not isinstance(document, dict) or document.pop("version", None) != VERSION:
            raise ValueError(f"it has no version {VERSION}")
        return document


@contextlib.contextmanager
def parse_errors(folder: Path, name: str) -> Iterator[None]:
    """Turn an error in the content of a file into a LedgerError that names the remedy."""
    try:
        yield
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        remedy = "restore it from a backup, then see `fedtrain privacy recover --help`"
        if name == LIMIT_FILE:
            remedy = "write it again with fedtrain privacy limit"
        path = folder / FOLDER / name
        raise LedgerError(f"{path} is damaged: {error}; {remedy}") from error


@contextlib.contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Lock the site, then the folder, which is the only lock that version 0.1.0 takes. The kernel
    unlocks both if this process dies."""
    with contextlib.ExitStack() as stack:
        for one in dict.fromkeys((find_site(folder) or folder.resolve(), folder.resolve())):
            publication.make_folder(one / FOLDER)
            publication.sync_folder(one)
            lock = stack.enter_context(open(one / FOLDER / "lock", "a"))
            _make_group_writable(one / FOLDER / "lock")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def write_document(folder: Path, name: str, document: dict[str, Any]) -> None:
    """Replace a file of the locked ledger in one step, and flush file and folder to the disk."""
    path = folder / FOLDER / name
    new = path.with_name(f".{name}.new")
    with open(new, "w", encoding="utf-8") as file:
        _make_group_writable(new)
        json.dump({"version": VERSION, **document}, file, indent=1)
        file.write("\n")
        file.flush()
        publication.sync(file)
    os.replace(new, path)
    publication.sync_folder(path.parent)


def _make_group_writable(path: Path) -> None:
    """Let pods of the same group write the file; only the file's owner may change its mode."""
    with contextlib.suppress(PermissionError):
        path.chmod(0o660)
