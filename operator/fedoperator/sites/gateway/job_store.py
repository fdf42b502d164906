"""The task store on a cluster: the remote Jobs and FederatedSites of one namespace.

The operator creates and deletes remote Jobs, and the gateway writes their status, as the Job
controller does for others. A watch event only triggers a new list of all objects.
"""

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import kopf

from fedoperator.api import GROUP, VERSION
from fedoperator.api import site as site_api
from fedoperator.api.site import KeyProposal, SiteSpec, SiteStatus
from fedoperator.kube import errors
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.kube.informer import WatchSpec
from fedoperator.protocol.offers import InvalidOffer, Offer, Progress
from fedoperator.resources.labels import OFFER_ANNOTATION, SITE_LABEL, is_remote, is_user_copy
from fedoperator.resources.metadata import Object, is_deleting
from fedoperator.resources.remote_job_status import build_status, read_heard_at, read_progress
from fedoperator.sites.gateway import events
from fedoperator.sites.gateway.errors import RequestError, unstored_keys_error
from fedoperator.sites.gateway.task_store import SiteTask, TaskStore, get_task

PAUSE_PER_OBJECT, LONGEST_PAUSE = 0.01, 0.5
"""Seconds between lists, for when the operator creates or deletes many Jobs. Few objects get a
short pause, because each task of a short round would wait for it."""

RETRY_DELAY = 3.0
"""Seconds after which the gateway repeats a failed list of all objects."""

RESYNC_PERIOD = 60.0
"""Seconds after which the gateway lists all objects again, also without an event."""

MAX_WRITE_TRIES = 5
"""Maximum number of tries to write a Job's status, if other clients change the Job meanwhile."""

_log = logging.getLogger(__name__)


async def keep_listing(
    refresh: Callable[[], Awaitable[None]], dirty: asyncio.Event, pause: Callable[[], float]
) -> None:
    """Call `refresh`, which may raise ClusterError, whenever `dirty` is set, until cancelled."""
    while True:
        try:
            await refresh()
        except errors.ClusterError as error:
            _log.warning("failed to list", extra={"reason": error.reason, "error": str(error)})
            await asyncio.sleep(RETRY_DELAY)
        else:
            await asyncio.sleep(pause())
            await events.wait_for(dirty, RESYNC_PERIOD)


class JobTaskStore(TaskStore):
    """A `TaskStore` of remote Jobs. `synced` is set after the first list, which fills `sites`."""

    def __init__(self, cluster: AsyncKubeClient, namespace: str) -> None:
        super().__init__()
        self._cluster = cluster
        self._namespace = namespace
        self.sites: dict[str, Object] = {}
        self.synced = asyncio.Event()
        self._jobs: dict[str, Object] = {}
        """The Jobs of `_tasks`, by uid."""
        self._dirty = asyncio.Event()
        self._loop = asyncio.get_running_loop()

    def site_keys(self) -> Mapping[str, list[str]]:
        self._require_sites()
        return {name: site["spec"]["keys"] for name, site in self.sites.items()}

    def read_token(self, site: str) -> str | None:
        token: str | None = (self.sites.get(site, {}).get("status") or {}).get("token")
        return token

    def invited_sites(self) -> Mapping[str, SiteSpec]:
        self._require_sites()
        specs = ((name, site["spec"]) for name, site in self.sites.items())
        return {name: SiteSpec.model_validate(spec) for name, spec in specs if "invitation" in spec}

    def find_proposal(self, site: str) -> KeyProposal | None:
        return SiteStatus.model_validate(self.sites[site].get("status") or {}).proposal

    async def write_proposal(self, site: str, proposal: KeyProposal) -> None:
        # The resourceVersion makes this fail if another gateway has taken other keys meanwhile.
        known = self.sites[site]
        status = {**(known.get("status") or {}), "proposal": proposal.to_dict()}
        try:
            await self.write_site_status(known, status)
        except errors.ClusterError as error:
            raise unstored_keys_error(site, error) from error

    def _require_sites(self) -> None:
        if not self.synced.is_set():
            raise RequestError(503, "GatewayStarting", "the gateway is still starting; try again")

    async def write_progress(self, task: SiteTask, progress: Progress) -> None:
        for _ in range(MAX_WRITE_TRIES):
            current = get_task(self, task.site, task.offer.id)
            is_outdated = read_heard_at(progress) and current.progress != task.progress
            if current.progress.is_finished or is_outdated:  # the site's own news comes first
                return
            try:
                if await self._write_task(current, progress):
                    return
                await self.refresh()
            except errors.ClusterError as error:
                raise _not_stored_error(task, error) from error
        raise _not_stored_error(task, "the Job keeps changing")

    async def write_site_status(self, site: Object, status: Object) -> None:
        """Write the status of a FederatedSite. Raises ClusterError."""
        try:
            written = await self._cluster.put_status(site_api.KIND, site, status)
        except errors.Conflict:
            self._dirty.set()
            raise
        self.sites[site["metadata"]["name"]] = written

    def site_states(self) -> Iterator[str]:
        """The state of each FederatedSite."""
        for site in self.sites.values():
            yield (site.get("status") or {}).get("state", "Unknown")

    def watches(self) -> tuple[WatchSpec, ...]:
        """The events after which the gateway lists all objects again."""
        return (
            WatchSpec("batch", "v1", "jobs", self._on_event, SITE_LABEL),
            WatchSpec(GROUP, VERSION, site_api.PLURAL, self._on_event),
        )

    async def run(self) -> None:
        """List all objects after each event, until the task is cancelled."""
        await keep_listing(self.refresh, self._dirty, self._choose_pause)

    def _choose_pause(self) -> float:
        return min(LONGEST_PAUSE, PAUSE_PER_OBJECT * (1 + len(self._jobs) + len(self.sites)))

    async def refresh(self) -> None:
        """List the remote Jobs and the FederatedSites. Raises ClusterError."""
        self._dirty.clear()
        jobs = await self._cluster.list_objects("Job", self._namespace, SITE_LABEL)
        sites = await self._cluster.list_objects(site_api.KIND, self._namespace)
        self.sites = {site["metadata"]["name"]: site for site in sites}
        wanted, invalid = {job["metadata"]["uid"]: job for job in jobs if _is_wanted(job)}, []
        for uid in self._jobs.keys() - wanted.keys():
            self._remove_job(uid)
        for uid, job in wanted.items():
            # A status that the gateway wrote while it listed the Jobs is newer than the list.
            if uid in self._jobs and _resource_version(self._jobs[uid]) >= _resource_version(job):
                continue
            try:
                self._set_task(uid, _read_task(job))
                self._jobs[uid] = job
            except InvalidOffer as error:
                self._remove_job(uid)
                failed = Progress(state="Failed", reason=error.reason, message=str(error))
                invalid.append((job, failed))
        self.synced.set()
        # Fail the Jobs whose offers another version wrote; their next attempts get new ones.
        for job, failed in invalid:
            if not read_progress(job).is_finished:
                await self._put_status(job, failed)

    def _remove_job(self, uid: str) -> None:
        self._jobs.pop(uid, None)
        self._set_task(uid, None)

    async def _write_task(self, task: SiteTask, progress: Progress) -> bool:
        """Write a Job's status; False if the Job is gone or has changed. Raises ClusterError."""
        uid, job = next((uid, job) for uid, job in self._jobs.items() if self._tasks[uid] is task)
        try:
            written = await self._put_status(job, progress)
        except errors.Conflict:
            return False
        if self._jobs.get(uid) is job:  # a newer list may lack the Job
            self._jobs[uid] = written
            self._set_task(uid, replace(task, progress=read_progress(written)))
        return True

    async def _put_status(self, job: Object, progress: Progress) -> Object:
        status = build_status(job, progress, datetime.now(UTC))
        return await self._cluster.put_status("Job", job, status)

    async def _on_event(
        self, type: str | None, body: Mapping[str, Any], memo: kopf.Memo, **_: Any
    ) -> None:
        """Trigger a new list unless only the status changed, which the gateway writes itself."""
        before, memo["generation"] = memo.get("generation"), body["metadata"].get("generation")
        if type != "MODIFIED" or memo["generation"] != before:
            self._loop.call_soon_threadsafe(self._dirty.set)


def _read_task(job: Object) -> SiteTask:
    """The task that a remote Job describes. Raises InvalidOffer."""
    metadata = job["metadata"]
    text = (metadata.get("annotations") or {}).get(OFFER_ANNOTATION, "null")
    try:
        offer = Offer.from_document(json.loads(text))
    except json.JSONDecodeError as error:
        raise InvalidOffer(f"the annotation {OFFER_ANNOTATION} is not JSON: {error}") from error
    return SiteTask(site=metadata["labels"][SITE_LABEL], offer=offer, progress=read_progress(job))


def _resource_version(document: Object) -> int:
    return int(document["metadata"]["resourceVersion"])


def _is_wanted(job: Object) -> bool:
    """Whether the operator has created this remote Job and still wants its result."""
    return is_remote(job) and not is_deleting(job) and not is_user_copy(job)


def _not_stored_error(task: SiteTask, why: object) -> RequestError:
    _log.warning("failed to write progress", extra={"offer": task.offer.id, "error": str(why)})
    message = "the coordinator cannot store this task's progress right now; try again"
    return RequestError(503, "ProgressNotStored", message)
