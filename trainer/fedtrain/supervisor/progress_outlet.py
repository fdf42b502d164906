"""Publishes the progress of the launcher's command, on a read-only port or in a file.

A record leaves the participant only this way, so the gate is applied here. At a site, a second file
has the whole record for the owner.
"""

import contextlib
import functools
import itertools
import os
import socket
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

from fedtrain.common import atomic
from fedtrain.contract import (
    LEDGER_ENV,
    PROGRESS_ENV,
    ParticipantTask,
    ProgressRecord,
    is_local_only,
    parse_task_id,
    progress_file,
    restrict_progress,
    task_id,
)
from fedtrain.log import log
from fedtrain.supervisor.progress import WRITE_INTERVAL, read_progress

REQUEST_SECONDS = 1.0
"""How long a caller may take to send its request."""

REFRESH_TURNS = 30

Read = Callable[[], ProgressRecord]


@contextlib.contextmanager
def publish_progress(prefix: Path | None, first: ParticipantTask) -> Iterator[None]:
    """Publish the progress while the block runs, if this is the first node.

    Args:
        prefix: that of the files in which the ranks report to the launcher.
        first: the task as the launcher got it, with its privacy budget if it has one.
    """
    target = os.environ.get(PROGRESS_ENV, "")
    if not target or prefix is None or os.environ.get("PET_NODE_RANK", "0") != "0":
        yield
        return
    shared = functools.partial(read_shared, prefix, first)
    with contextlib.ExitStack() as outlets:
        if target.isdigit():
            outlets.enter_context(_serve(int(target), shared))
        else:
            outlets.enter_context(_keep_writing(Path(target), shared, for_owner=False))
        if os.environ.get(LEDGER_ENV) and not target.isdigit():
            whole = functools.partial(_read_whole, prefix, first)
            outlets.enter_context(_keep_writing(Path(target), whole, for_owner=True))
        yield


def read_shared(prefix: Path, first: ParticipantTask) -> ProgressRecord:
    """The record for the coordinator. With a budget it reads nothing that the script has written,
    so that not even the time of an answer depends on it."""
    if first.budget is not None:
        return restrict_progress(ProgressRecord(uid="", task=""), first)
    task, record = read_progress(prefix, first)
    return restrict_progress(record, task)


def _read_whole(prefix: Path, first: ParticipantTask) -> ProgressRecord:
    record = read_progress(prefix, first)[1]
    # The script may have got such a task with fewer rounds, and so under another id.
    return replace(record, task=task_id(first)) if is_local_only(first) else record


@contextlib.contextmanager
def _keep_writing(folder: Path, read: Read, *, for_owner: bool) -> Iterator[None]:
    """Write the record if it has changed or is getting old; readers take the file's age."""
    stopped = threading.Event()

    def write_changes() -> None:
        last = None
        for turn in itertools.count():
            if (record := read()) != last or turn % REFRESH_TURNS == 0:
                path = folder / progress_file(parse_task_id(record.task)[0], for_owner=for_owner)
                with contextlib.suppress(OSError):  # a full disk fails the task with its own error
                    atomic.replace_file(path, record.to_json())
                    last = record
            if stopped.wait(WRITE_INTERVAL):
                return

    thread = threading.Thread(target=write_changes, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join(timeout=5.0)


@contextlib.contextmanager
def _serve(port: int, read: Read) -> Iterator[None]:
    """Answer every request with the record. `http.server` would add 30 ms to each pod's start."""
    try:
        both = socket.has_dualstack_ipv6()
        family = socket.AF_INET6 if both else socket.AF_INET
        listener = socket.create_server(("", port), family=family, dualstack_ipv6=both)
    except OSError as error:
        log(f"no progress is shown, because port {port} is not available: {error.strerror}")
        yield
        return

    def answer_callers() -> None:
        with contextlib.suppress(OSError):  # the listener is closed
            while True:
                with listener.accept()[0] as caller, contextlib.suppress(OSError):
                    caller.settimeout(REQUEST_SECONDS)
                    caller.recv(8192)
                    body = read().to_json()
                    head = f"Content-Type: application/json\r\nContent-Length: {len(body)}"
                    caller.sendall(f"HTTP/1.0 200 OK\r\n{head}\r\n\r\n{body}".encode())

    threading.Thread(target=answer_callers, daemon=True).start()
    try:
        yield
    finally:
        with contextlib.suppress(OSError):  # only Linux needs this to end the wait for a caller
            listener.shutdown(socket.SHUT_RDWR)
        listener.close()
