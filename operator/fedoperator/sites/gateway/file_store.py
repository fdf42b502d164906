"""The task store of `fedtrain run --listen`: files in the run directory.

The run writes the hashes of the sites' keys to sites.json, and each task to
children/<workload>/offer.json. The gateway writes its progress to state.json beside it, and wakes
the run.
"""

import asyncio
import contextlib
import json
import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path

from fedoperator.api.site import KeyProposal, SiteSpec
from fedoperator.protocol.offers import InvalidOffer, Offer, Progress
from fedoperator.runtime.gateway import invitation_files
from fedoperator.runtime.gateway.gateway_process import KEYS_FILE
from fedoperator.runtime.gateway.invitation_files import INVITED_FILE
from fedoperator.runtime.gateway.site_offers import OFFER_FILE, STATE_FILE
from fedoperator.sites.gateway import events
from fedoperator.sites.gateway.errors import unstored_keys_error, withdrawn_error
from fedoperator.sites.gateway.task_store import SiteTask, TaskStore
from fedtrain.common import file_status
from fedtrain.common.atomic import replace_file
from fedtrain.contract import ProgressRecord, progress_file

POLL_INTERVAL = 0.2
"""Seconds between checks for files that changed without a call of `notify`."""


class FileTaskStore(TaskStore):
    """A `TaskStore` in the run directory `out`. `wake` tells the run about new progress."""

    def __init__(self, out: Path, wake: Callable[[], None]) -> None:
        super().__init__()
        self._out = out
        self._wake = wake
        self._stats: Mapping[str, tuple[int, int]] = {}
        self._keys: Mapping[str, list[str]] = {}
        self._invited: Mapping[str, SiteSpec] = {}
        self._notified = asyncio.Event()

    def site_keys(self) -> Mapping[str, list[str]]:
        return self._keys

    def invited_sites(self) -> Mapping[str, SiteSpec]:
        return self._invited

    def find_proposal(self, site: str) -> KeyProposal | None:
        return invitation_files.read_proposals(self._out).get(site)

    async def write_proposal(self, site: str, proposal: KeyProposal) -> None:
        try:
            invitation_files.add_proposal(self._out, site, proposal)
        except OSError as error:
            raise unstored_keys_error(site, error) from error
        self._wake()

    async def write_progress(self, task: SiteTask, progress: Progress) -> None:
        offer = self._out / "children" / task.offer.workload_name / OFFER_FILE
        try:
            offer.stat()
            self._write(offer, progress)
        except FileNotFoundError as error:
            raise withdrawn_error(task.offer.id) from error
        self._set_task(str(offer), replace(task, progress=progress))

    def keep_record(self, task: SiteTask, record: ProgressRecord) -> None:
        folder = self._out / "children" / task.offer.workload_name
        with contextlib.suppress(FileNotFoundError):  # the offer may have been withdrawn
            replace_file(folder / progress_file(task.offer.task.role), record.to_json())

    def notify(self) -> None:
        """Have `run` refresh now, because an offer has changed."""
        self._notified.set()

    async def run(self) -> None:
        """Refresh after each `notify`, and periodically, until cancelled."""
        while True:
            await events.wait_for(self._notified, POLL_INTERVAL)
            self._notified.clear()
            await self.refresh()

    async def refresh(self) -> None:
        """Read the files that have changed since the last refresh."""
        stats = await asyncio.to_thread(_stat_files, self._out)
        before, self._stats = self._stats, stats
        changed = {
            path for path in before.keys() | stats.keys() if before.get(path) != stats.get(path)
        }
        for path in map(Path, changed):
            if path.name == KEYS_FILE:
                self._keys = json.loads(path.read_text()) if file_status.exists(path) else {}
            elif path.name == INVITED_FILE:
                self._invited = invitation_files.read_invited(self._out)
            else:
                self._set_task(str(path), self._read(path))

    def _read(self, path: Path) -> SiteTask | None:
        """The task that an offer.json describes, or None if the file is gone or invalid."""
        state = path.with_name(STATE_FILE)
        try:
            document = json.loads(path.read_text())
            offer = Offer.from_document(document["offer"])
            progress = Progress()
            if file_status.exists(state):
                progress = Progress.from_document(json.loads(state.read_text()))
        except FileNotFoundError:
            return None
        except InvalidOffer as error:
            # An older version of fedtrain wrote the offer. Let the task fail, because its next
            # attempt gets a new offer.
            with contextlib.suppress(FileNotFoundError):  # the offer may have been withdrawn
                self._write(path, Progress(state="Failed", reason=error.reason, message=str(error)))
            return None
        return SiteTask(site=document["site"], offer=offer, progress=progress)

    def _write(self, offer: Path, progress: Progress) -> None:
        replace_file(offer.with_name(STATE_FILE), json.dumps(progress.to_document()) + "\n")
        self._wake()


def _stat_files(out: Path) -> dict[str, tuple[int, int]]:
    """Path → inode and modification time, for the files about sites and each offer.json. These
    values change when a file is replaced.

    The gateway looks at hundreds of offers five times a second, and `Path` would take four times as
    long as strings.
    """
    children = out / "children"
    offers = [f"{children}/{name}/{OFFER_FILE}" for name in os.listdir(children)]
    stats = {}
    for path in (str(out / INVITED_FILE), str(out / KEYS_FILE), *offers):
        try:
            status = os.stat(path)
        except FileNotFoundError, NotADirectoryError:
            continue
        stats[path] = status.st_ino, status.st_mtime_ns
    return stats
