"""Leader election with a Lease, as in client-go.

It does not rely on other machines' clocks: a lease has expired once this process has seen no change
to it for its duration. The Python client's own election is not used, because it writes local time
as UTC, has no request timeout and cannot release the lease.
"""

import asyncio
import logging
import time
from datetime import UTC, datetime

from fedoperator.kube import errors, rest
from fedoperator.kube.api_session import ApiSession
from fedoperator.resources.metadata import Object

LEASE_DURATION = 15
"""Seconds for which other candidates respect a lease that is not renewed."""

RENEW_DEADLINE = 10.0
"""Seconds without a renewal after which the leader stops, well before another can take over."""

RETRY_PERIOD = 2.0
"""Seconds between two tries to get the lease, and between two renewals."""

log = logging.getLogger(__name__)


class LeaseLost(Exception):
    """The lease was not renewed in time, so this process must exit without writing anything."""


class LeaderElector:
    """A process that tries to get and keep the Lease `name`."""

    def __init__(self, api: ApiSession, *, namespace: str, name: str, identity: str) -> None:
        self._api = api
        self._path = rest.path("/apis/coordination.k8s.io/v1", namespace, "leases")
        self._namespace, self._name, self._identity = namespace, name, identity
        self._lease: Object | None = None
        self._observed_at = float("-inf")
        self._renewed_at = float("-inf")
        self._tried_at = time.monotonic()
        self._released = False

    @property
    def is_leader(self) -> bool:
        """Whether this process certainly holds the lease at this moment."""
        return not self._released and time.monotonic() - self._renewed_at < RENEW_DEADLINE

    @property
    def is_candidate(self) -> bool:
        """Whether this process still tries to get the lease."""
        return time.monotonic() - self._tried_at < 3 * RENEW_DEADLINE

    async def acquire(self) -> None:
        """Wait until this process holds the lease."""
        while not await self._try_acquire_or_renew():  # noqa: ASYNC110 - polls the API server
            await asyncio.sleep(RETRY_PERIOD)
        log.info("lease acquired", extra={"identity": self._identity, "lease": self._name})

    async def renew_forever(self) -> None:
        """Renew the lease until cancelled. Raises LeaseLost."""
        while True:
            await asyncio.sleep(RETRY_PERIOD)
            if not await self._try_acquire_or_renew() and not self.is_leader:
                raise LeaseLost(f"lease {self._name} was not renewed for {RENEW_DEADLINE:.0f} s")

    async def release(self) -> None:
        """Release the lease so that another replica can take over; failures are only logged."""
        if not self.is_leader or self._lease is None:
            return
        self._released = True
        try:
            async with asyncio.timeout(RENEW_DEADLINE / 2):  # the kubelet will soon kill the pod
                await self._clear_holder(self._lease)
            log.info("lease released", extra={"identity": self._identity})
        except (errors.ClusterError, TimeoutError) as error:
            log.warning("failed to release lease", extra={"error": str(error) or "timeout"})

    async def _clear_holder(self, lease: Object) -> None:
        try:
            await self._put(self._without_holder(lease))
        except errors.Conflict:
            # A cancelled renewal may still have changed the lease's resourceVersion.
            lease = await self._api.request("GET", f"{self._path}/{self._name}")
            if lease["spec"].get("holderIdentity") == self._identity:
                await self._put(self._without_holder(lease))

    async def _try_acquire_or_renew(self) -> bool:
        """Try once, and return whether this process now holds the lease."""
        started = self._tried_at = time.monotonic()
        try:
            async with asyncio.timeout(RENEW_DEADLINE / 2):
                acquired = await self._acquire_or_renew()
        except (errors.ClusterError, TimeoutError) as error:
            if not isinstance(error, errors.Conflict):
                log.warning(
                    "failed to acquire or renew lease", extra={"error": str(error) or "timeout"}
                )
            return False
        if acquired:
            self._renewed_at = started
        return acquired

    async def _acquire_or_renew(self) -> bool:
        if self.is_leader and self._lease is not None:
            try:
                self._observe(await self._put(self._claim(self._lease)))
                return True
            except errors.Conflict:
                pass  # The lease has changed: read its holder.
        try:
            self._observe(await self._api.request("GET", f"{self._path}/{self._name}"))
        except errors.Gone:
            self._observe(await self._api.request("POST", self._path, self._claim(None)))
            return True
        assert self._lease is not None, "the lease was just read"
        holder = (self._lease.get("spec") or {}).get("holderIdentity")
        if holder not in (None, "", self._identity) and not self._is_expired():
            self._renewed_at = float("-inf")
            return False
        self._observe(await self._put(self._claim(self._lease)))
        return True

    def _observe(self, lease: Object) -> None:
        known = (self._lease or {}).get("metadata", {}).get("resourceVersion")
        if lease["metadata"].get("resourceVersion") != known:
            self._observed_at = time.monotonic()
        self._lease = lease

    def _is_expired(self) -> bool:
        assert self._lease is not None, "the lease is read before this is asked"
        duration = self._lease["spec"].get("leaseDurationSeconds") or LEASE_DURATION
        return time.monotonic() - self._observed_at > float(duration)

    def _claim(self, lease: Object | None) -> Object:
        """The Lease with this process as its holder, renewed now."""
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        spec = dict((lease or {}).get("spec") or {})
        if spec.get("holderIdentity") != self._identity:
            transitions = int(spec.get("leaseTransitions") or 0) + (lease is not None)
            spec |= {"acquireTime": now, "leaseTransitions": transitions}
        spec |= {
            "holderIdentity": self._identity,
            "leaseDurationSeconds": LEASE_DURATION,
            "renewTime": now,
        }
        if lease is not None:
            return {**lease, "spec": spec}
        return {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"name": self._name, "namespace": self._namespace},
            "spec": spec,
        }

    @staticmethod
    def _without_holder(lease: Object) -> Object:
        spec = {**lease["spec"], "holderIdentity": "", "leaseDurationSeconds": 1}
        return {**lease, "spec": spec}

    async def _put(self, lease: Object) -> Object:
        return await self._api.request("PUT", f"{self._path}/{self._name}", lease)
