"""Writes into each FederatedSite whether its agent is connected, and what the site works on."""

import asyncio
import logging
import math
import time
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime

from fedoperator import errors
from fedoperator.api.site import SiteStatus
from fedoperator.sites.gateway.jobs import JobWorks
from fedoperator.sites.gateway.silence import Heard
from fedoperator.sites.gateway.twins import Seat
from fedoperator.sites.gateway.works import SiteWork

LOOK = 5.0
"""Seconds between two checks whether the status of each FederatedSite is current."""

RARELY = 60.0
"""Minimum seconds between two writes of a FederatedSite's status if only the site's work has
changed."""

_LONGEST = 253
"""Maximum length of `SiteStatus.work`, in characters."""

_log = logging.getLogger(__name__)


def site_status(old: SiteStatus, is_there: bool | None, agent: str, work: str) -> SiteStatus:
    """The new status of a site. is_there: whether the site's agent asks for work, or None if the
    gateway has not run for long enough to know. agent: version of the agent that connected to this
    gateway, or an empty text."""
    has_connected = old.state != "Unknown" or agent != ""
    if is_there is None or not (is_there or has_connected):
        return old
    state = "Connected" if is_there else "Away"
    now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    since = old.since if old.state == state else now
    changes = {"state": state, "since": since, "agent": agent or old.agent, "work": work}
    return old.model_copy(update=changes)


def tasks(works: Iterable[SiteWork]) -> str:
    """The unfinished tasks of a site as a text; `digits: train 3` is round 3 of the training
    digits."""
    offered = (work.offer.task for work in works if not work.progress.over)
    text = ", ".join(sorted({f"{task.training}: {task.role} {task.round}" for task in offered}))
    return text if len(text) <= _LONGEST else f"{text[: _LONGEST - 3]}..."


async def keep(works: JobWorks, heard: Heard, seats: Mapping[str, Seat]) -> None:
    """Write the status of each FederatedSite after a change, until the task is cancelled."""
    written: dict[str, float] = {}
    while True:
        await asyncio.sleep(LOOK)
        for name, site in list(works.sites.items()):
            old = SiteStatus.model_validate(site.get("status") or {})
            work = tasks(works.listed().get(name, {}).values())
            new = site_status(old, heard.is_there(name), heard.agents.get(name, ""), work)
            if name in seats and seats[name].refused:
                new = new.model_copy(update={"second_agent": seats[name].refused})
            is_urgent = new.model_copy(update={"work": old.work}) != old
            is_due = time.monotonic() - written.get(name, -math.inf) >= RARELY
            if new == old or not (is_urgent or is_due):
                continue
            try:
                await works.write_site(site, new.to_dict())
                written[name] = time.monotonic()
            except errors.ClusterError as error:
                _log.warning("not written", extra={"site": name, "said": str(error)})
