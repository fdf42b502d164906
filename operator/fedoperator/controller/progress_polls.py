"""Asks running pods and the gateway how far their tasks are, outside of reconciliations.

Answers are untrusted, and each is bounded in time and bytes. A pod that gives none, such as one
with an older image, only has no progress. Trainings with a privacy budget are never asked.
"""

import asyncio
import json
import logging
import math
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

import aiohttp

from fedoperator.api.activity import Activity
from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.controller import job_observer
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.controller.work_queue import Key
from fedoperator.kube import errors
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.resources.labels import INDEX_ANNOTATION
from fedoperator.resources.metadata import Object, is_deleting
from fedoperator.rounds.observed import AttemptKey, WorkloadStatus
from fedoperator.rounds.status import activity
from fedtrain.contract import PROGRESS_LIMIT, PROGRESS_PATH, PROGRESS_PORT, ProgressRecord

POLL_INTERVAL = 5.0
MAX_POLLS_PER_SECOND = 50
"""With more than 250 running tasks, each is asked less often."""

MAX_CONCURRENT_POLLS = 32
POLL_TIMEOUT = 2.0
SHORTEST_TASK = timedelta(seconds=5)
"""A task is first asked after this time, so that short rounds cost nothing."""

LOOKUP_INTERVAL = 60.0
"""Seconds after which a pod that does not answer is looked up again, as it may have moved."""

GATEWAY_SELECTOR = "app.kubernetes.io/component=gateway"
GATEWAY_MODULE = "fedoperator.sites.gateway"
"""Other products' gateways have the same label, so the command tells ours from them."""

_GATEWAY = "gateway"

log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Source:
    """The first pod of a Job, or the gateway."""

    url: str | None = None
    is_answering: bool = False
    looked_up_at: float = -math.inf


@dataclass(slots=True)
class _Watched:
    """A training as last reconciled. `sources` are by the Job's uid, and `records` by task id, each
    with the time of its arrival."""

    training: Training
    rounds: Sequence[FederatedRound] = ()
    workloads: Mapping[AttemptKey, WorkloadStatus] = field(default_factory=dict)
    sources: dict[str, _Source] = field(default_factory=dict)
    records: dict[str, tuple[ProgressRecord, float]] = field(default_factory=dict)


class ProgressPolls:
    """The last records of all trainings. `wake` is called if a status is due for them."""

    def __init__(
        self,
        cluster: AsyncKubeClient,
        metrics: OperatorMetrics,
        wake: Callable[[Key], None],
        clock: Callable[[], datetime] = lambda: datetime.now(UTC),
        port: int = PROGRESS_PORT,
    ) -> None:
        self._clock = clock
        self._cluster = cluster
        self._metrics = metrics
        self._wake = wake
        self._port = port
        self._watched: dict[Key, _Watched] = {}
        self._turns = asyncio.Semaphore(MAX_CONCURRENT_POLLS)

    def describe(
        self, training: Training, rounds: Sequence[FederatedRound], now: datetime
    ) -> Activity | None:
        """The training's activity, from the records that have arrived so far."""
        watched = self._watched.get((training.namespace, training.name))
        known = watched.records if watched and watched.training.uid == training.uid else {}
        ages = ((name, record, time.monotonic() - at) for name, (record, at) in known.items())
        records = {name: one.after(age) for name, one, age in ages if age < activity.KEPT_SECONDS}
        try:
            return activity.build(training, rounds, records, now)
        except Exception:
            _log_bug(training)
            return None

    def watch(
        self,
        training: Training,
        rounds: Sequence[FederatedRound],
        workloads: Mapping[AttemptKey, WorkloadStatus],
    ) -> None:
        """Follow the running tasks of a training that has just been reconciled."""
        key = training.namespace, training.name
        if key in self._watched and self._watched[key].training.uid != training.uid:
            self.forget(key)
        watched = self._watched.setdefault(key, _Watched(training))
        watched.training, watched.rounds, watched.workloads = training, rounds, workloads
        if training.status.terminal:
            self.forget(key)

    def forget(self, key: Key) -> None:
        self._watched.pop(key, None)

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            started = time.monotonic()
            pause = max(POLL_INTERVAL, await self.poll() / MAX_POLLS_PER_SECOND)
            await asyncio.sleep(max(1.0, started + pause - time.monotonic()))

    async def poll(self) -> int:
        """Ask for all running tasks once, and return the number of requests."""
        async with aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(force_close=True),
            timeout=aiohttp.ClientTimeout(total=POLL_TIMEOUT),
            cookie_jar=aiohttp.DummyCookieJar(),
            auto_decompress=False,
        ) as session:
            trainings = list(self._watched.items())
            await asyncio.gather(*(self._try_refresh(session, *one) for one in trainings))
        return sum(len(watched.sources) for _, watched in trainings)

    async def _try_refresh(self, session: aiohttp.ClientSession, key: Key, one: _Watched) -> None:
        try:
            await self._refresh(session, key, one)
        except Exception:
            _log_bug(one.training)

    async def _refresh(self, session: aiohttp.ClientSession, key: Key, watched: _Watched) -> None:
        tasks = _group_by_source(watched, self._clock())
        watched.sources = {name: watched.sources.get(name, _Source()) for name in tasks}
        wanted = set().union(*tasks.values())
        watched.records = {name: one for name, one in watched.records.items() if name in wanted}
        await self._look_up(watched)
        await asyncio.gather(*(self._ask(session, watched, *one) for one in tasks.items()))
        if self._watched.get(key) is watched:
            new = self.describe(watched.training, watched.rounds, self._clock())
            self._metrics.set_activity(key, new)
            if new is not None and activity.is_due(watched.training.status.activity, new):
                self._wake(key)

    async def _look_up(self, watched: _Watched) -> None:
        """Find the addresses of new sources, and of those that have stopped answering."""
        training, now = watched.training, time.monotonic()
        lost = {
            name: source
            for name, source in watched.sources.items()
            if not source.is_answering and now - source.looked_up_at >= LOOKUP_INTERVAL
        }
        for source in lost.values():
            source.looked_up_at = now
        try:
            async with self._turns:
                if (gateway := lost.pop(_GATEWAY, None)) is not None:
                    found = self._cluster.list_objects("Pod", training.namespace, GATEWAY_SELECTOR)
                    gateway.url = _locate_gateway(await found, training.uid)
                if lost:
                    pods = await job_observer.list_pods(self._cluster, training, set(lost))
                    for uid, source in lost.items():
                        source.url = _locate_first_pod(pods.get(uid, ()), self._port)
        except errors.ClusterError as error:
            extra = {"namespace": training.namespace, "error": str(error)}
            log.warning("failed to list pods for their progress", extra=extra)

    async def _ask(
        self, session: aiohttp.ClientSession, watched: _Watched, name: str, tasks: set[str]
    ) -> None:
        """Store a source's records, but only those of its own `tasks`."""
        source = watched.sources[name]
        if source.url is None:
            return
        try:
            async with self._turns:
                is_gateway = name == _GATEWAY
                # The gateway may also know of tasks that are too new to be asked for.
                most = 3 * len(watched.training.spec.parties) if is_gateway else 1
                body = await _fetch(session, source.url, most * PROGRESS_LIMIT)
            documents = json.loads(body) if is_gateway else [json.loads(body)]
            records = [ProgressRecord.from_document(one) for one in documents]
        except (aiohttp.ClientError, OSError, RecursionError, TypeError, ValueError) as error:
            source.is_answering = False
            log.debug("no progress", extra={"url": source.url, "error": repr(error)[:200]})
            return
        source.is_answering = True
        for record in records:
            if record.uid == watched.training.uid and record.task in tasks:
                watched.records[record.task] = record, time.monotonic()


def _log_bug(training: Training) -> None:
    """Log the current error, because progress must stop neither a training nor the operator."""
    extra = {"namespace": training.namespace, "training": training.name}
    log.exception("failed to follow the progress", extra=extra)


def _group_by_source(watched: _Watched, now: datetime) -> dict[str, set[str]]:
    """The ids of the tasks to ask for, by the uid of their Job or under `_GATEWAY`."""
    tasks: dict[str, set[str]] = {}
    running = activity.list_running(watched.rounds) if watched.training.spec.budget is None else ()
    for key, task in running:
        job = watched.workloads.get(key)
        if job is not None and now - (task.started_at or now) >= SHORTEST_TASK:
            source = _GATEWAY if job.at_site else job.uid
            tasks.setdefault(source, set()).add(activity.format_key(key))
    return tasks


async def _fetch(session: aiohttp.ClientSession, url: str, limit: int) -> bytes:
    """The body of an answer. Raises ValueError if it has more than `limit` bytes."""
    async with session.get(url, allow_redirects=False, raise_for_status=True) as answer:
        body = b""
        while piece := await answer.content.read(limit + 1 - len(body)):
            body += piece
            if len(body) > limit:
                raise ValueError(f"the answer has more than {limit} bytes")
        return body


def _locate_first_pod(pods: Sequence[Object], port: int) -> str | None:
    for pod in pods:
        is_first = (pod["metadata"].get("annotations") or {}).get(INDEX_ANNOTATION) == "0"
        if is_first and (address := _read_address(pod)):
            return f"http://{address}:{port}{PROGRESS_PATH}"
    return None


def _locate_gateway(pods: Sequence[Object], uid: str) -> str | None:
    for pod in pods:
        ours = (c for c in pod["spec"]["containers"] if GATEWAY_MODULE in c.get("command", ()))
        ports = (port for container in ours for port in container.get("ports") or ())
        port = next((one["containerPort"] for one in ports if one.get("name") == "metrics"), None)
        if port and (address := _read_address(pod)):
            return f"http://{address}:{port}{PROGRESS_PATH}/{uid}"
    return None


def _read_address(pod: Object) -> str | None:
    """A running pod's IP address, as a URL has it."""
    status = pod.get("status") or {}
    if status.get("phase") != "Running" or is_deleting(pod) or not (ip := status.get("podIP")):
        return None
    return f"[{ip}]" if ":" in ip else str(ip)
