"""Caches the Jobs, FederatedConsents and FederatedAllowlist in the agent's namespace.

The agent's main thread is synchronous, so requests run in another thread's event loop. A watch
event only marks the cache as stale, and the agent then lists everything again, unless the event
is that of a status which the agent itself has written.
"""

import asyncio
import threading
import time
from collections import deque
from collections.abc import Coroutine
from concurrent.futures import Future
from typing import Any

from fedoperator.api import GROUP, VERSION
from fedoperator.api import allowlist as allowlist_api
from fedoperator.api import consent as consent_api
from fedoperator.kube import errors
from fedoperator.kube.api_session import ApiSession, load_config
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.kube.informer import Informer, WatchSpec
from fedoperator.resources.labels import OFFER_ID_ANNOTATION, SITE_LABEL, is_user_copy
from fedoperator.resources.metadata import Object

RESYNC_PERIOD = 30.0
"""Seconds between lists without an event; no Job event tells why a pod is waiting."""


class NamespaceCache:
    """The site's own Jobs, its consents by name, and its allowlist if any, as last listed.

    Every method may raise ClusterError.
    """

    def __init__(self, name: str, site: str) -> None:
        self.name = name
        self.jobs: list[Object] = []
        self.consents: dict[str, Object] = {}
        self.allowlist: Object | None = None
        self._label = f"{SITE_LABEL}={site}"
        self._listed_at = -RESYNC_PERIOD
        self._has_changed = threading.Event()
        self._own_versions: deque[str] = deque(maxlen=64)
        self._event_versions: deque[str] = deque()
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, name="cluster", daemon=True).start()
        self.cluster, self._informer = self.call(self._connect())
        self._watch: Future[None] | None = None

    async def _connect(self) -> tuple[AsyncKubeClient, Informer]:
        config = await load_config()
        watches = (
            WatchSpec("batch", "v1", "jobs", self._on_event, self._label),
            WatchSpec(GROUP, VERSION, consent_api.PLURAL, self._on_consent_event),
            WatchSpec(GROUP, VERSION, allowlist_api.PLURAL, self._on_event),
        )
        informer = Informer(config, self._loop, self.name, watches)
        return AsyncKubeClient(ApiSession(config)), informer

    def call[T](self, request: Coroutine[Any, Any, T], *, is_write: bool = False) -> T:
        """Run a request of `cluster` and wait for it. After a write, `refresh` lists again, unless
        the request returns a consent, which the caller must then put into `consents`."""
        written: object = None
        try:
            written = result = self.submit(request).result()
        finally:
            if is_write and isinstance(written, dict) and written.get("kind") == consent_api.KIND:
                self._own_versions.append(written["metadata"]["resourceVersion"])
            elif is_write:
                self._has_changed.set()
        return result

    def submit[T](self, request: Coroutine[Any, Any, T]) -> Future[T]:
        """Run a coroutine in the event loop of `cluster`, without waiting for it."""
        return asyncio.run_coroutine_threadsafe(request, self._loop)

    def close(self) -> None:
        """End the watch, whose threads would keep the process alive."""
        if self._watch is not None:
            self._watch.cancel()

    def refresh(self) -> None:
        """List all objects if one may have changed."""
        self._check_watch()
        while self._event_versions:
            if self._event_versions.popleft() not in self._own_versions:
                self._has_changed.set()
        is_due = time.monotonic() - self._listed_at >= RESYNC_PERIOD
        if not self._has_changed.is_set() and not is_due:
            return
        self._has_changed.clear()
        try:
            self.call(self._list())
        except errors.ClusterError:
            self._has_changed.set()
            raise
        self._listed_at = time.monotonic()
        # Start kopf only after the first list, because kopf looks for the CRD only at its start.
        if self._watch is None:
            self._watch = self.submit(self._informer.run())

    async def _list(self) -> None:
        consents = await self.cluster.list_objects(consent_api.KIND, self.name)
        allowlist = await self.cluster.get_object(allowlist_api.KIND, self.name, allowlist_api.NAME)
        jobs = await self.cluster.list_objects("Job", self.name, self._label)
        self.jobs = [job for job in jobs if _is_own(job)]
        self.consents = {consent["metadata"]["name"]: consent for consent in consents}
        self.allowlist = allowlist

    def _check_watch(self) -> None:
        """Raise if the watch has ended or is stuck, so that the agent restarts with a new one."""
        if self._watch is not None and self._watch.done():
            self._watch.result()
        if stuck := self._informer.find_stale_watch():
            raise RuntimeError(stuck)

    async def _on_event(self, **_: Any) -> None:
        self._has_changed.set()

    async def _on_consent_event(self, event: Object, **_: Any) -> None:
        """Leave the decision to `refresh`, because an event may overtake its write's response."""
        if event["type"] == "MODIFIED":
            self._event_versions.append(event["object"]["metadata"]["resourceVersion"])
        else:
            self._has_changed.set()


def _is_own(job: Object) -> bool:
    annotations = job["metadata"].get("annotations") or {}
    return OFFER_ID_ANNOTATION in annotations and not is_user_copy(job)
