"""The operator's health checks.

Liveness fails if a restart would help. Readiness succeeds if the operator is reconciling trainings
or could start to at once.
"""

import asyncio
import math
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from aiohttp import web

from fedoperator.controller.leader_election import LeaderElector
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.controller.rbac_check import RbacCheck
from fedoperator.controller.watch import TrainingInformer
from fedoperator.controller.work_queue import RECONCILE_TIMEOUT, WorkQueue
from fedoperator.kube import probes
from fedoperator.kube.api_session import ApiSession

TICK_INTERVAL = 1.0
MAX_LOOP_LAG = 5.0
"""Tolerated lag of the event loop in seconds; more endangers the lease and the watches."""

MAX_QUEUE_STALL = RECONCILE_TIMEOUT + 60.0
"""Seconds for which work may be pending without any reconciliation finishing."""

MAX_API_SILENCE = 30.0
"""Tolerated seconds without a response; leader election sends a request every 2 s."""


@dataclass(kw_only=True)
class Health:
    """Inspects the operator's other components for the liveness and readiness probes."""

    queue: WorkQueue
    leader: LeaderElector
    watch: TrainingInformer
    rbac: RbacCheck
    api: ApiSession
    metrics: OperatorMetrics
    startup_problem: str = ""
    """What the operator is waiting for during startup; empty afterward."""
    _ticked_at: float = field(default_factory=time.monotonic)
    _lag: float = 0.0

    @property
    def lag(self) -> float:
        """The event loop's worst recent lag in seconds, which halves every ten ticks."""
        return max(self._lag, time.monotonic() - self._ticked_at - TICK_INTERVAL)

    async def measure_lag(self) -> None:
        """Measure the lag of the event loop until cancelled."""
        while True:
            await asyncio.sleep(TICK_INTERVAL)
            now = time.monotonic()
            self._lag = max(self._lag * 0.5**0.1, now - self._ticked_at - TICK_INTERVAL)
            self._ticked_at = now

    def liveness_failures(self) -> Iterator[str]:
        """Yield a message for each fault that a restart would fix."""
        if self.lag > MAX_LOOP_LAG:
            yield f"the event loop is {self.lag:.1f} s late"
        # A long queue is no fault: behind a slow API server, a restart would only requeue it.
        if self.queue.stalled_for() > MAX_QUEUE_STALL:
            idle = f"{self.queue.stalled_for():.0f} s"
            yield f"no reconciliation has ended for {idle}, although trainings are due"
        if not (self.leader.is_leader or self.leader.is_candidate or self.startup_problem):
            yield "this process neither holds the lease nor tries to get it"
        if stale := self.watch.find_stale_watch():
            yield stale

    def readiness_failures(self) -> Iterator[str]:
        """Yield a message for each reason why the operator could not reconcile right now."""
        if self.startup_problem:
            yield self.startup_problem
        elif not self.watch.started:
            yield "the watches have not started yet"
        yield from self.rbac.failures()
        silence = time.monotonic() - self.api.last_response_at
        if math.isinf(silence):
            yield "the API server has not answered yet"
        elif silence > MAX_API_SILENCE:
            yield f"the API server has not answered for {silence:.0f} s"

    def build_app(self) -> web.Application:
        return probes.build_app(
            self.metrics.scrape, self.liveness_failures, self.readiness_failures
        )
