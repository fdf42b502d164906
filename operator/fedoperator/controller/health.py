"""Answers the kubelet's probes with "ok", or with a sentence for each health check that fails.

The liveness probe fails if a restart of the operator would help. The readiness probe succeeds if
the operator reconciles trainings, or could start to do so at once.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterator

from aiohttp import web

from fedoperator.controller.leader_election import LeaderElector
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.controller.rbac_check import RbacCheck
from fedoperator.controller.watch import TrainingInformer
from fedoperator.controller.work_queue import RECONCILE_TIMEOUT, WorkQueue
from fedoperator.kube.api_session import ApiSession

TICK_INTERVAL = 1.0
MAX_LOOP_LAG = 5.0
"""Maximum delay of the event loop in seconds; a longer delay endangers the lease and the
watches."""

MAX_QUEUE_STALL = RECONCILE_TIMEOUT + 60.0
"""Maximum time in seconds in which no reconciliation ends although one is due or running.
STANDS_LIMIT is longer than LOOK_LIMIT, the timeout of each reconciliation."""

MAX_API_SILENCE = 30.0
"""Maximum time in seconds without an answer of the API server; for the lease, the operator sends a
request every 2 s."""

Check = Callable[[], Iterator[str]]


class Health:
    """Runs the operator's health checks. `Health` uses the operator's other classes, and no other
    class uses `Health`."""

    def __init__(
        self,
        *,
        queue: WorkQueue,
        leader: LeaderElector,
        watch: TrainingInformer,
        rbac: RbacCheck,
        api: ApiSession,
        metrics: OperatorMetrics,
    ) -> None:
        self._queue = queue
        self._leader = leader
        self._watch = watch
        self._rbac = rbac
        self._api = api
        self._metrics = metrics
        self._ticked_at = time.monotonic()
        self._lag = 0.0
        self.startup_problem = ""
        """Sentence that says what the operator waits for at its start; empty after the start."""

    @property
    def lag(self) -> float:
        """Seconds by which the event loop is late: the worst recent value, which halves every ten
        ticks."""
        return max(self._lag, time.monotonic() - self._ticked_at - TICK_INTERVAL)

    async def measure_lag(self) -> None:
        """Measure the lag of the event loop until cancelled."""
        while True:
            await asyncio.sleep(TICK_INTERVAL)
            now = time.monotonic()
            self._lag = max(self._lag * 0.5**0.1, now - self._ticked_at - TICK_INTERVAL)
            self._ticked_at = now

    def liveness_failures(self) -> Iterator[str]:
        """Why the liveness probe fails: a sentence for each fault that a restart of the operator
        would mend."""
        if self.lag > MAX_LOOP_LAG:
            yield f"the event loop is {self.lag:.1f} s late"
        # `WorkQueue.stalled_for` is the time in which no reconciliation of any training has ended. Many
        # reconciliations may wait for a slow API server; a restart would only send their trainings
        # to the end of the queue.
        if self._queue.stalled_for() > MAX_QUEUE_STALL:
            idle = f"{self._queue.stalled_for():.0f} s"
            yield f"no reconciliation has ended for {idle}, although trainings are due"
        if not self._leader.is_leader and not self._leader.is_candidate:
            yield "this process neither holds the lease nor tries to get it"
        stale = self._watch.find_stale_watch()
        if stale is not None:
            yield stale

    def readiness_failures(self) -> Iterator[str]:
        """Why the readiness probe fails: a sentence for each reason why the operator could not
        reconcile trainings at present."""
        if self.startup_problem:
            yield self.startup_problem
        elif not self._watch.started:
            yield "the watches have not started yet"
        yield from self._rbac.failures()
        silence = time.monotonic() - self._api.last_response_at
        if math.isinf(silence):
            yield "the API server has not answered yet"
        elif silence > MAX_API_SILENCE:
            yield f"the API server has not answered for {silence:.0f} s"

    def build_app(self) -> web.Application:
        return build_app(self._metrics.scrape, self.liveness_failures, self.readiness_failures)


def build_app(
    scrape: Callable[[], Awaitable[bytes]], liveness: Check, readiness: Check
) -> web.Application:
    """The HTTP server's pages: the metrics for Prometheus, and the probes for the kubelet. scraped:
    returns all metrics as text."""

    async def metrics(_: web.Request) -> web.Response:
        # The media type of Prometheus' text format has parameters, which aiohttp's argument
        # `content_type` refuses.
        kind = {"Content-Type": "text/plain; version=0.0.4; charset=utf-8"}
        return web.Response(body=await scrape(), headers=kind)

    app = web.Application()
    app.router.add_get("/metrics", metrics)
    app.router.add_get("/healthz", _probe_handler(liveness))
    app.router.add_get("/readyz", _probe_handler(readiness))
    return app


def _probe_handler(check: Check) -> Callable[[web.Request], Awaitable[web.Response]]:
    async def handle(_: web.Request) -> web.Response:
        failures = list(check())
        text = "".join(f"{sentence}\n" for sentence in failures) or "ok\n"
        return web.Response(text=text, status=503 if failures else 200)

    return handle
