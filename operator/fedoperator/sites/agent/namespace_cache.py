"""Lists the Jobs, FederatedConsents and FederatedAllowlist in the namespace of a site's agent.

The agent's main thread is synchronous. Requests to the API server run in the event loop of another
thread. Events only say that something has changed: the agent then lists all objects again.
"""

import asyncio
import threading
import time
from collections.abc import Coroutine
from concurrent.futures import Future
from pathlib import Path
from typing import Any, TypeVar

from fedoperator.api import GROUP, VERSION
from fedoperator.api import allowlist as allowlist_api
from fedoperator.api import consent as consent_api
from fedoperator.kube import errors
from fedoperator.kube.api_session import ApiSession, Object, load_config
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.kube.informer import Informer, WatchSpec
from fedoperator.resources.labels import (
    OFFER_ID_ANNOTATION,
    SITE_LABEL,
    TRAINING_LABEL,
    is_user_copy,
)

RESYNC_PERIOD = 30.0
"""Seconds after which the agent lists all objects again, also without an event. Without this
repetition, the agent would not learn why a pod waits, as no event of the pod's Job reports it."""

T = TypeVar("T")


class NamespaceCache:
    """The objects in the agent's namespace, as the API server last listed them. jobs: all Jobs of
    this agent. consents: the FederatedConsents by name. allowlist: the FederatedAllowlist, or None
    if it does not exist.

    All methods raise ClusterError if a request to the API server fails."""

    def __init__(self, name: str, site: str, kubeconfig: Path | None = None) -> None:
        """site: name of the site. kubeconfig: file with the cluster's address and credentials, or
        None for the pod's service account."""
        self.name = name
        self.jobs: list[Object] = []
        self.consents: dict[str, Object] = {}
        self.allowlist: Object | None = None
        self._label = f"{SITE_LABEL}={site}"
        self._listed_at = -RESYNC_PERIOD
        self._has_changed = threading.Event()
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, name="cluster", daemon=True).start()
        self.cluster, self._informer = self.call(self._connect(kubeconfig))
        self._watch: Future[None] | None = None

    async def _connect(self, kubeconfig: Path | None) -> tuple[AsyncKubeClient, Informer]:
        config = await load_config(kubeconfig)
        watches = (
            WatchSpec("batch", "v1", "jobs", self._on_event, self._label),
            WatchSpec(GROUP, VERSION, consent_api.PLURAL, self._on_event),
            WatchSpec(GROUP, VERSION, allowlist_api.PLURAL, self._on_event),
        )
        informer = Informer(config, self._loop, self.name, watches)
        return AsyncKubeClient(ApiSession(config)), informer

    def call(self, request: Coroutine[Any, Any, T], *, is_write: bool = False) -> T:
        """Let another thread make a request of `cluster`, and wait for its answer. changes: whether
        the request changes an object, so that the next `refresh` lists all objects again."""
        if is_write:
            self._has_changed.set()
        return asyncio.run_coroutine_threadsafe(request, self._loop).result()

    def close(self) -> None:
        """End the watch, whose threads would keep the process alive."""
        if self._watch is not None:
            self._watch.cancel()

    def refresh(self) -> bool:
        """List all objects if one may have changed. Returns whether `refresh` has listed the
        objects."""
        self._check_watch()
        is_due = time.monotonic() - self._listed_at >= RESYNC_PERIOD
        if not self._has_changed.is_set() and not is_due:
            return False
        self._has_changed.clear()
        try:
            self.call(self._list())
        except errors.ClusterError:
            self._has_changed.set()
            raise
        self._listed_at = time.monotonic()
        # Start kopf only after the first list, because kopf looks for the CRD only at its start.
        if self._watch is None:
            self._watch = asyncio.run_coroutine_threadsafe(self._informer.run(), self._loop)
        return True

    async def _list(self) -> None:
        consents = await self.cluster.list_objects(consent_api.KIND, self.name)
        allowlist = await self.cluster.get_object(allowlist_api.KIND, self.name, allowlist_api.NAME)
        jobs = await self.cluster.list_objects("Job", self.name, self._label)
        self.jobs = [job for job in jobs if _is_own(job)]
        self.consents = {consent["metadata"]["name"]: consent for consent in consents}
        self.allowlist = allowlist

    def _check_watch(self) -> None:
        """Raise an error if the watch has ended or is stuck. The error ends the agent, and the
        restarted agent opens a new watch."""
        if self._watch is not None and self._watch.done():
            self._watch.result()
        if stuck := self._informer.find_stale_watch():
            raise RuntimeError(stuck)

    async def _on_event(self, **_: Any) -> None:
        self._has_changed.set()


def _is_own(job: Object) -> bool:
    """Whether the agent has made the Job. A user's copy of such a Job does not count; users copy
    Jobs to search for a fault."""
    metadata = job["metadata"]
    training = (metadata.get("labels") or {}).get(TRAINING_LABEL, "")
    return OFFER_ID_ANNOTATION in (metadata.get("annotations") or {}) and not is_user_copy(
        job, training
    )
