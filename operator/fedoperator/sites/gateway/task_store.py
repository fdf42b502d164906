"""The interface to the work of all sites, which is stored in files of `fedtrain run --listen` or in
remote Jobs of a cluster."""

import asyncio
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from fedoperator.resources.site_protocol import Offer, Progress
from fedoperator.sites.gateway.errors import withdrawn_error


class TaskWithdrawn(Exception):
    """The coordinator has withdrawn the work."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteTask:
    """One task of a participant at a site. progress: the task's progress, as the coordinator knows
    it."""

    site: str
    offer: Offer
    progress: Progress = field(default_factory=Progress)


class TaskStore(Protocol):
    """Reads the work of all sites, and stores its progress. The gateway calls all methods in its
    event loop."""

    def site_keys(self) -> Mapping[str, Collection[str]]:
        """The digests of each site's keys."""

    def tasks_by_site(self) -> Mapping[str, Mapping[str, SiteTask]]:
        """All work of all sites: name of the site → `Offer.id` → work."""

    def change_event(self, site: str) -> asyncio.Event:
        """An event that is set at the next change of the site's work."""

    async def write_progress(self, task: SiteTask, progress: Progress) -> None:
        """Store the progress of the work. Raises WorkWithdrawn."""


def get_task(store: TaskStore, site: str, offer_id: str) -> SiteTask:
    """The site's work whose `Offer.id` is `offer_id`. Raises RequestRefused."""
    task = store.tasks_by_site().get(site, {}).get(offer_id)
    if task is None:
        raise withdrawn_error(offer_id)
    return task


async def update_progress(store: TaskStore, task: SiteTask, progress: Progress) -> None:
    """Store new progress, unless the work is over. Raises RequestRefused for withdrawn work."""
    current = get_task(store, task.site, task.offer.id)
    if current.progress.is_finished or progress == current.progress:
        return
    try:
        await store.write_progress(current, progress)
    except TaskWithdrawn as error:
        raise withdrawn_error(task.offer.id) from error
