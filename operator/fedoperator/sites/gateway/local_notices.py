"""Announces the training of `fedtrain run --listen`, and tells the run what its sites confirm."""

import asyncio
import time
from dataclasses import replace

from fedoperator.common.file_stamps import Stamp, read_stamp
from fedoperator.protocol.announcement import Announcement
from fedoperator.runtime.gateway import notice_files
from fedoperator.runtime.gateway.notice_files import Confirmations
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.gateway.server import Gateway

POLL_INTERVAL = 0.1
"""Seconds between checks for a new announcement, and for new confirmations after the end."""

SAVE_INTERVAL = 5.0
"""Seconds between two saves of the confirmations while the training runs."""


class LocalNotices:
    """Connects a gateway to the `notice_files` in the run's `folder`."""

    def __init__(self, folder: RunDir, gateway: Gateway) -> None:
        self._folder = folder
        self._gateway = gateway
        self._stamp: Stamp = None
        self._announcement: Announcement | None = None
        self._due: frozenset[str] = frozenset()
        self._saved = notice_files.read_confirmations(folder)
        for site, confirmation in self._saved.sites.items():
            gateway.confirmations.sites[site] = confirmation.after_restart()
        self._next_save = asyncio.Event()
        # Reports share a save, because hundreds of sites may send theirs at the same time.
        gateway.confirmations.wait_for_save = lambda: self._next_save.wait()

    async def run(self) -> None:
        """Follow the announcement and save the confirmations, until cancelled."""
        saved_at = time.monotonic()
        while True:
            self.refresh()
            is_idle = self._announcement is not None and self._announcement.is_idle
            if is_idle or time.monotonic() - saved_at >= SAVE_INTERVAL:
                self.save()
                saved_at = time.monotonic()
            await asyncio.sleep(POLL_INTERVAL)

    def refresh(self) -> None:
        """Post the announcement if it has changed."""
        stamp = read_stamp(self._folder.root / notice_files.ANNOUNCEMENT_FILE)
        if stamp == self._stamp:
            return
        board, found = self._gateway.notices, notice_files.read_announcement(self._folder)
        self._stamp, self._announcement, self._due = stamp, found, frozenset()
        board.post(None if found is None else [found])
        if found is not None and found.model is not None:
            due = (site for site in found.participants if board.find_result(site, found.uid))
            self._due = frozenset(due)

    def save(self) -> None:
        """Write the confirmations if they have changed."""
        known, liveness = self._gateway.confirmations.sites, self._gateway.liveness
        sites = {
            site: replace(
                known[site],
                is_due=site in self._due,
                is_away=liveness.is_connected(site) is False,
                is_unaware=self._is_unaware(site),
            )
            for site in sorted(known.keys() | self._due)
        }
        phase = self._announcement.phase if self._announcement else ""
        current = Confirmations(phase=phase, sites=sites)
        if current != self._saved:
            notice_files.write_confirmations(self._folder, current)
            self._saved = current
        self._next_save.set()
        self._next_save = asyncio.Event()

    def _is_unaware(self, site: str) -> bool:
        """Whether the site's agent may still be waiting to hear that the training has stopped."""
        training, tracker = self._announcement, self._gateway.confirmations
        if training is None or not training.is_idle or site not in training.participants:
            return False
        if site in self._gateway.liveness.departures or tracker.sites[site].has_result:
            return False
        if site not in tracker.read_phases:  # it has not polled this gateway
            return tracker.sites[site].is_unaware
        return tracker.read_phases[site].get(training.uid) != training.phase
