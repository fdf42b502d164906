"""Watches Kubernetes objects with kopf, in a thread, without writing to the cluster.

Only `on.event` handlers are registered, so kopf adds no finalizers or annotations, and its indexes,
timers, daemons and peering are unused. kopf gets its own thread and event loop, as its manual
recommends for embedding: it cancels every task of its loop when it exits, and the operator must
still release the lease after that.
"""

import asyncio
import logging
import ssl
import threading
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import aiohttp
import kopf
from kubernetes.aio import client as kubernetes

from fedoperator.kube import response_sanitizer, rest

SERVER_TIMEOUT = 300
"""Seconds after which the API server ends a watch; kopf then opens the next one."""

STALE_GRACE = 150
"""Seconds beyond SERVER_TIMEOUT after which a watch that was not reopened counts as stuck."""


@dataclass(frozen=True, slots=True)
class WatchSpec:
    """A watch on one resource, optionally filtered by a label selector. `handler` is called in
    kopf's thread with the arguments of `kopf.on.event`."""

    group: str
    version: str
    plural: str
    handler: Callable[..., Awaitable[None]]
    selector: str = ""


class Informer:
    """Runs watches in one namespace, or in all of them if `namespace` is empty."""

    def __init__(
        self,
        configuration: kubernetes.Configuration,
        loop: asyncio.AbstractEventLoop,
        namespace: str,
        watches: Sequence[WatchSpec],
    ) -> None:
        self._configuration = configuration
        self._loop = loop
        self._namespace = namespace
        self._watches = watches
        self._stop = threading.Event()
        self._stopping = False
        self._opened: dict[str, float] = {}

    @property
    def started(self) -> bool:
        """Whether every watch has been opened at least once."""
        return all(watch.plural in self._opened for watch in self._watches)

    def ages(self) -> Mapping[str, float]:
        """Seconds since each watch was last opened, without watches that were never opened.

        An idle cluster sends nothing for minutes. The API server ends every watch after
        SERVER_TIMEOUT, and kopf opens a watch again after 70 s without even a bookmark. So a
        healthy watch is opened again at least every SERVER_TIMEOUT.
        """
        now = time.monotonic()
        return {watch: now - opened for watch, opened in list(self._opened.items())}

    def find_stale_watch(self) -> str | None:
        """Describe a watch that kopf has not reopened in time, if there is one."""
        for watch, age in self.ages().items():
            if age > SERVER_TIMEOUT + STALE_GRACE:
                return f"the watch of {watch} was last opened {age:.0f} s ago"
        return None

    async def run(self) -> None:
        """Watch until cancelled. kopf should never exit by itself; if it does, this raises."""
        ended: asyncio.Future[None] = self._loop.create_future()
        thread = threading.Thread(
            target=self._run_kopf_thread, args=(ended,), name="watch", daemon=True
        )
        thread.start()
        try:
            await ended
        finally:
            self._stopping = True
            self._stop.set()

    def _run_kopf_thread(self, ended: asyncio.Future[None]) -> None:
        """Run kopf and pass its error to the caller's event loop, since a thread swallows it."""
        try:
            asyncio.run(self._run_kopf(ended))
        except BaseException as error:
            self._report_exit(ended, error)

    def _report_exit(self, ended: asyncio.Future[None], error: BaseException | None) -> None:
        if not self._stopping:
            error = error or RuntimeError("kopf ended by itself")
            failure = RuntimeError(f"the watch ended: {error!r}")
            self._loop.call_soon_threadsafe(_set_failure, ended, failure)

    async def _run_kopf(self, ended: asyncio.Future[None]) -> None:
        cluster_wide, own_tasks = not self._namespace, asyncio.all_tasks()
        try:
            tasks = await kopf.spawn_tasks(
                registry=self._build_registry(),
                settings=_kopf_settings(self._watches),
                standalone=True,
                clusterwide=cluster_wide,
                namespaces=() if cluster_wide else (self._namespace,),
                stop_flag=self._stop,
            )
            # kopf shuts down as soon as one of its tasks ends. Report the error first, because the
            # shutdown can hang if another watch waits for a new login.
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            failures = (task.exception() for task in done if not task.cancelled())
            self._report_exit(ended, next(filter(None, failures), None))
            await kopf.run_tasks(tasks, ignored=own_tasks)
        finally:
            # A thread of kopf's event loop waits for the stop flag, so the loop would never close
            # if the flag were not set.
            self._stop.set()

    def _build_registry(self) -> kopf.OperatorRegistry:
        """Use a plain registry, because the default one imports the blocking Kubernetes client."""
        registry = kopf.OperatorRegistry()
        kopf.on.login(registry=registry)(self._login)
        for watch in self._watches:
            resource = (watch.group, watch.version, watch.plural)
            kopf.on.event(*resource, registry=registry)(watch.handler)
        return registry

    async def _login(self, **_: Any) -> kopf.AiohttpSession:
        """A session for kopf, which renews the token of the service account at every request."""
        configuration = self._configuration
        context: ssl.SSLContext = kubernetes.ApiClient(configuration).rest_client.ssl_context

        async def authorize(
            request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType
        ) -> aiohttp.ClientResponse:
            token = await configuration.get_api_key_with_prefix("BearerToken")
            if token:
                request.headers["Authorization"] = token
            response = await handler(request)
            if request.url.query.get("watch") and response.status == 200:
                self._opened[request.url.name] = time.monotonic()
            return response

        session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=context, limit=0),
            headers={"User-Agent": "fedtrain-operator"},
            proxy=configuration.proxy,
            middlewares=(authorize,),
            response_class=response_sanitizer.Response,
        )
        return kopf.AiohttpSession(server=configuration.host, aiohttp_session=session)


class _NoDiffBaseStorage(kopf.DiffBaseStorage):
    """Stops kopf from copying each object's last state, which `on.event` handlers do not need."""

    def build(self, *, body: kopf.Body, extra_fields: object = None) -> kopf.BodyEssence:
        return kopf.BodyEssence()

    def fetch(self, *, body: kopf.Body) -> None:
        return None

    def store(self, *, body: kopf.Body, patch: kopf.Patch, essence: kopf.BodyEssence) -> None:
        raise NotImplementedError("the operator stores no state on watched objects")


def _set_failure(ended: asyncio.Future[None], error: Exception) -> None:
    if not ended.done():
        ended.set_exception(error)


def _kopf_settings(watches: Sequence[WatchSpec]) -> kopf.OperatorSettings:
    settings = kopf.OperatorSettings()
    settings.posting.enabled = False
    settings.posting.loggers = False
    settings.peering.standalone = True
    # Do not watch namespaces or CRDs; the caller has checked that the CRDs are installed.
    settings.scanning.disabled = True
    settings.watching.server_timeout = SERVER_TIMEOUT
    settings.watching.client_timeout = SERVER_TIMEOUT + 15
    settings.watching.connect_timeout = 10
    settings.watching.reconnect_backoff = 1
    settings.watching.chunk_size = rest.PAGE_SIZE
    for watch in watches:
        if watch.selector:
            resource = (watch.group, watch.version, watch.plural)
            settings.watching.label_selectors[resource] = watch.selector
    settings.networking.request_timeout = 20
    settings.networking.connect_timeout = 10
    settings.networking.enforce_retry_after = True
    settings.persistence.diffbase_storage = _NoDiffBaseStorage()
    settings.queueing.error_delays = (1, 2, 5, 10, 30, 60)
    # Stop kopf's thread pool, which is not needed, because all handlers are coroutines.
    settings.execution.executor.shutdown(wait=False)
    logging.getLogger("kopf").setLevel(logging.WARNING)
    # Hide kopf's warning that it gets no signals: the main thread handles the signals.
    logging.getLogger("kopf._core.reactor.running").setLevel(logging.ERROR)
    return settings
