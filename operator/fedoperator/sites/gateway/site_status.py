"""Writes into each FederatedSite whether its agent is connected, and what the site works on."""

import asyncio
import logging
import math
import time
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime

from fedoperator.api.site import SiteStatus
from fedoperator.kube import errors
from fedoperator.resources.metadata import format_time
from fedoperator.sites.gateway.duplicate_agents import AgentSlot
from fedoperator.sites.gateway.job_store import JobTaskStore
from fedoperator.sites.gateway.liveness import SiteLiveness
from fedoperator.sites.gateway.task_store import SiteTask

CHECK_INTERVAL = 5.0
"""Seconds between two checks whether the status of each FederatedSite is current."""

MIN_WRITE_INTERVAL = 60.0
"""Minimum seconds between status writes if only the site's tasks have changed."""

_MAX_WORK_LENGTH = 253
"""Maximum length of `SiteStatus.work`, in characters."""

_log = logging.getLogger(__name__)


def next_status(old: SiteStatus, is_connected: bool | None, agent: str, work: str) -> SiteStatus:
    """A site's new status. `is_connected` is None if the gateway has not run long enough to know,
    and `agent` is the version of the agent that has connected to it, if any."""
    has_connected = old.state != "Unknown" or agent != ""
    if is_connected is None or not (is_connected or has_connected):
        return old
    state = "Connected" if is_connected else "Away"
    now = format_time(datetime.now(UTC))
    since = old.since if old.state == state else now
    changes = {"state": state, "since": since, "agent": agent or old.agent, "work": work}
    return old.model_copy(update=changes)


def format_tasks(tasks: Iterable[SiteTask]) -> str:
    """List a site's unfinished tasks, e.g. `digits: train 3` for round 3 of digits."""
    offered = (task.offer.task for task in tasks if not task.progress.is_finished)
    text = ", ".join(sorted({f"{task.training}: {task.role} {task.round}" for task in offered}))
    return text if len(text) <= _MAX_WORK_LENGTH else f"{text[: _MAX_WORK_LENGTH - 3]}..."


async def sync_forever(
    store: JobTaskStore, liveness: SiteLiveness, slots: Mapping[str, AgentSlot]
) -> None:
    """Write the status of each FederatedSite after a change, until the task is cancelled."""
    written: dict[str, float] = {}
    while True:
        await asyncio.sleep(CHECK_INTERVAL)
        for name, site in list(store.sites.items()):
            old = SiteStatus.model_validate(site.get("status") or {})
            work = format_tasks(store.tasks_by_site().get(name, {}).values())
            version = liveness.agent_versions.get(name, "")
            new = next_status(old, liveness.is_connected(name), version, work)
            if name in slots and slots[name].duplicate_seen_at:
                new = new.model_copy(update={"second_agent": slots[name].duplicate_seen_at})
            is_urgent = new.model_copy(update={"work": old.work}) != old
            is_due = time.monotonic() - written.get(name, -math.inf) >= MIN_WRITE_INTERVAL
            if new == old or not (is_urgent or is_due):
                continue
            try:
                await store.write_site_status(site, new.to_dict())
                written[name] = time.monotonic()
            except errors.ClusterError as error:
                _log.warning("failed to write status", extra={"site": name, "error": str(error)})
