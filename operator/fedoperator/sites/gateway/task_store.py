"""The interface to the tasks of all sites and their progress."""

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from fedoperator.api.site import KeyProposal, SiteSpec
from fedoperator.protocol.offers import Offer, Progress
from fedoperator.sites.gateway.errors import withdrawn_error
from fedtrain.contract import ProgressRecord

RECORD_SECONDS = 30.0
"""How long the gateway hands out a record of progress that its site has not refreshed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteTask:
    """A task at a site, with its progress as the coordinator knows it."""

    site: str
    offer: Offer
    progress: Progress = field(default_factory=Progress)


class TaskStore(ABC):
    """Reads tasks and stores their progress. All methods are called in the gateway's event loop."""

    def __init__(self) -> None:
        self._tasks: dict[str, SiteTask] = {}
        """By the path of their file, or the uid of their Job."""
        self._by_site: dict[str, Mapping[str, SiteTask]] = {}
        self._changes: dict[str, asyncio.Event] = {}
        self._records: dict[str, tuple[ProgressRecord, float]] = {}
        """By offer id, each with the time of its arrival."""

    @abstractmethod
    def site_keys(self) -> Mapping[str, Collection[str]]:
        """The digests of each site's keys."""

    def read_token(self, site: str) -> str | None:
        """The token in the site's stored status, if the store holds that."""
        return None

    @abstractmethod
    def invited_sites(self) -> Mapping[str, SiteSpec]:
        """The sites that have an invitation, used or not."""

    @abstractmethod
    def find_proposal(self, site: str) -> KeyProposal | None:
        """The keys that an invited site has proposed last."""

    @abstractmethod
    async def write_proposal(self, site: str, proposal: KeyProposal) -> None:
        """Store them so that they outlast the gateway. Raises RequestError."""

    @abstractmethod
    async def write_progress(self, task: SiteTask, progress: Progress) -> None:
        """Store the progress of the task. Raises RequestError, such as for a withdrawn task."""

    def keep_record(self, task: SiteTask, record: ProgressRecord) -> None:
        """Keep how far a task is, until the task is withdrawn."""
        self._records[task.offer.id] = record, time.monotonic()

    def list_records(self, uid: str) -> list[ProgressRecord]:
        """The recent records of a training's tasks, as of now."""
        ages = ((record, time.monotonic() - at) for record, at in self._records.values())
        return [one.after(age) for one, age in ages if one.uid == uid and age < RECORD_SECONDS]

    def tasks_by_site(self) -> Mapping[str, Mapping[str, SiteTask]]:
        """Site → offer id → task. Other threads read a site's tasks, so they are replaced whole."""
        return self._by_site

    def change_event(self, site: str) -> asyncio.Event:
        """An event that is set at the next change of the site's tasks."""
        return self._changes.setdefault(site, asyncio.Event())

    def _set_task(self, source: str, new: SiteTask | None) -> None:
        """Store or remove the task of a file or Job, and wake the long polls of its site."""
        if (old := self._tasks.get(source)) == new:
            return
        if old is not None and (new is None or new.progress.is_finished):
            self._records.pop(old.offer.id, None)
        if new is None:
            del self._tasks[source]
        else:
            self._tasks[source] = new
        for site in {one.site for one in (old, new) if one is not None}:
            own = (task for task in self._tasks.values() if task.site == site)
            self._by_site[site] = {task.offer.id: task for task in own}
            self._changes.pop(site, asyncio.Event()).set()


def get_task(store: TaskStore, site: str, offer_id: str) -> SiteTask:
    """Look up one of the site's tasks. Raises RequestError."""
    task = store.tasks_by_site().get(site, {}).get(offer_id)
    if task is None:
        raise withdrawn_error(offer_id)
    return task


async def update_progress(store: TaskStore, task: SiteTask, progress: Progress) -> None:
    """Store new progress, unless the task is over. Raises RequestError for a withdrawn task."""
    current = get_task(store, task.site, task.offer.id)
    if not current.progress.is_finished and progress != current.progress:
        await store.write_progress(current, progress)
