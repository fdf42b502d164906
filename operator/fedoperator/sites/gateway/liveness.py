"""Tracks which sites have stopped polling. Their tasks wait with reason SiteAway, and do not
fail."""

import asyncio
from collections import defaultdict
from datetime import UTC, datetime, timedelta
from typing import Any

DEFAULT_TIMEOUT = timedelta(seconds=90)
"""Time without a request after which a site is away."""


class SiteLiveness:
    """The time of each site's last request. After `timeout` without one, a site is away."""

    def __init__(self, timeout: timedelta = DEFAULT_TIMEOUT) -> None:
        self._timeout = timeout
        self._started_at = datetime.now(UTC)
        self._last_seen: dict[str, datetime] = {}
        self.agent_versions: dict[str, str] = {}
        """The version of each site's agent."""
        self._open_requests: defaultdict[str, set[asyncio.Task[Any]]] = defaultdict(set)

    def track_request(self, site: str, agent: str) -> bool:
        """Count the site as connected during the current request; return whether that is new."""
        request = asyncio.current_task()
        assert request is not None
        new = site not in self._last_seen or self.away_message(site) is not None
        self._last_seen.setdefault(site, datetime.now(UTC))
        self.agent_versions[site] = agent
        self._open_requests[site].add(request)
        request.add_done_callback(lambda _: self._finish_request(site, request))
        return new

    def open_requests(self) -> list[asyncio.Task[Any]]:
        """All requests of sites that are not answered completely."""
        return [request for requests in self._open_requests.values() for request in requests]

    def _finish_request(self, site: str, request: asyncio.Task[Any]) -> None:
        self._open_requests[site].discard(request)
        self._last_seen[site] = datetime.now(UTC)

    def is_connected(self, site: str) -> bool | None:
        """Whether the site is polling, or None if the gateway has just started."""
        if self.away_message(site) is not None:
            return False
        return True if site in self._last_seen else None

    def away_message(self, site: str) -> str | None:
        """A message for the user if the site is away, else None."""
        last = self._last_seen.get(site, self._started_at)
        if self._open_requests[site] or datetime.now(UTC) - last < self._timeout:
            return None
        time = f"{last:%Y-%m-%d %H:%M} UTC"
        if site in self._last_seen:
            return f"{site} was last seen at {time}; its pods may still run"
        return f"{site} has not connected since {time}, when the gateway started; start its agent"
