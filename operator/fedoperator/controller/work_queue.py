"""A rate-limited work queue that never reconciles the same training twice at once.

A training is reconciled after an event, at the time that its last reconciliation asked for, after a
failure, and every few minutes (resync). Its key is queued only once however many events arrive, so
memory and work are bounded by the number of trainings.

When a training is due, a worker calls `Reconciler.reconcile` in `reconcile` with its key.
"""

import asyncio
import logging
import random
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Protocol

from fedoperator.common import backoff
from fedoperator.kube import errors

Key = tuple[str, str]
"""Namespace and name of a training."""

MIN_INTERVAL = 1.0
"""Default minimum seconds between the starts of two reconciliations of a training."""

MAX_COOLDOWN = 5.0
"""Cap in seconds on the cooldown after a reconciliation, which lasts twice its duration. It matters
when 1,000 starting Jobs cause 1,000 events and each reconciliation lists them all. Small trainings,
which ask for less than MIN_INTERVAL, skip it: only a busy API server slows them down."""

RESYNC_PERIOD = 300.0
"""Seconds until a training is reconciled without an event, ±10 % to spread the load."""

MAX_BACKOFF = 60.0
RECONCILE_TIMEOUT = 300.0
"""Timeout of a reconciliation in seconds; each request has its own, much shorter one."""

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReconcileResult:
    """When to reconcile again: at `wake_at`, but no sooner than `min_interval` seconds after the
    start of this reconciliation. With `gone`, the queue forgets the key."""

    wake_at: datetime | None = None
    min_interval: float = MIN_INTERVAL
    gone: bool = False


class QueueMetrics(Protocol):
    """Receives how long each reconciliation waited and how long it took."""

    def observe_wait(self, seconds: float, is_retry: bool) -> None: ...

    def observe_reconcile(self, seconds: float, failure_reason: str | None) -> None: ...


@dataclass(slots=True)
class _Item:
    """A queued training: waiting for `timer`, due since `ready_at`, or running."""

    started_at: float = float("-inf")
    not_before: float = float("-inf")
    """Earliest start of the key's next reconciliation."""
    cooldown_until: float = float("-inf")
    """Earliest start of the key's next reconciliation if `enqueue` was called with `urgent`."""
    timer: asyncio.TimerHandle | None = None
    ready_at: float | None = None
    running: bool = False
    dirty: bool = False
    """Whether an event arrived during the running reconciliation, so that another must follow."""
    urgent: bool = False
    """Whether the rerun that `dirty` asks for skips the minimum interval."""
    failures: int = 0


class WorkQueue:
    """Schedules reconciliations. Call all methods from the event loop that runs the queue."""

    def __init__(
        self,
        reconcile: Callable[[Key], Awaitable[ReconcileResult]],
        *,
        metrics: QueueMetrics,
        clock: Callable[[], datetime] = lambda: datetime.now(UTC),
        jitter: Callable[[], float] = random.random,
    ) -> None:
        self._reconcile = reconcile
        self._metrics = metrics
        self._clock = clock
        self._jitter = jitter
        self._items: dict[Key, _Item] = {}
        self._ready: deque[Key] = deque()
        self._has_ready = asyncio.Event()
        self._running_since: float | None = None
        self._ended_at = float("-inf")

    @property
    def keys(self) -> int:
        return len(self._items)

    @property
    def depth(self) -> int:
        """Number of keys that are due for reconciliation now."""
        return len(self._ready)

    def oldest_age(self) -> float:
        """Seconds for which the oldest key has been due or running; 0 before `run`."""
        if self._running_since is None:
            return 0.0
        since = [i.started_at for i in self._items.values() if i.running]
        since += [i.ready_at for i in self._items.values() if i.ready_at is not None]
        now = asyncio.get_running_loop().time()
        return max((now - max(s, self._running_since) for s in since), default=0.0)

    def stalled_for(self) -> float:
        """Seconds for which work has been pending without any reconciliation finishing."""
        return min(self.oldest_age(), asyncio.get_running_loop().time() - self._ended_at)

    def enqueue(self, key: Key, *, urgent: bool = False) -> None:
        """Reconcile a training soon, or after the back-off if its last reconciliation failed.

        `urgent` skips the minimum interval, because resident pods are waiting for their next task.
        The cooldown still applies, or 1,000 of them would keep a worker busy.
        """
        item = self._items.setdefault(key, _Item())
        if item.running:
            item.dirty = True
            item.urgent |= urgent
        elif item.failures and item.timer is not None:
            return
        else:
            self._schedule(key, item, item.cooldown_until if urgent else item.not_before)

    def enqueue_deleted(self, key: Key) -> None:
        """Reconcile a deleted training once more to drop its state; before `run` it has none."""
        if self._running_since is None:
            self.forget(key)
        else:
            self.enqueue(key)

    def forget(self, key: Key) -> None:
        """Drop a key and cancel its next reconciliation, unless one is running."""
        item = self._items.get(key)
        if item is None or item.running:
            return
        if item.timer is not None:
            item.timer.cancel()
        if item.ready_at is not None:
            self._ready.remove(key)
        del self._items[key]

    async def run(self, workers: int) -> None:
        """Run up to `workers` reconciliations at a time, until cancelled."""
        self._running_since = asyncio.get_running_loop().time()
        async with asyncio.TaskGroup() as group:
            for number in range(workers):
                group.create_task(self._run_worker(), name=f"worker-{number}")

    async def _run_worker(self) -> None:
        while True:
            while not self._ready:
                self._has_ready.clear()
                await self._has_ready.wait()
            key = self._ready.popleft()
            item = self._items[key]
            due_at = item.ready_at
            item.ready_at, item.running, item.dirty, item.urgent = None, True, False, False
            item.started_at = asyncio.get_running_loop().time()
            if due_at is not None:
                since = max(due_at, self._running_since or due_at)
                self._metrics.observe_wait(item.started_at - since, is_retry=item.failures > 0)
            result = await self._reconcile_item(key, item)
            item.running = False
            self._ended_at = ended_at = asyncio.get_running_loop().time()
            item.not_before = item.started_at + result.min_interval
            if result.min_interval >= MIN_INTERVAL:
                item.cooldown_until = ended_at + min(2 * (ended_at - item.started_at), MAX_COOLDOWN)
                item.not_before = max(item.not_before, item.cooldown_until)
            if result.gone and not item.dirty:
                self.forget(key)
            else:
                self._schedule(key, item, self._next_time(item, result))

    async def _reconcile_item(self, key: Key, item: _Item) -> ReconcileResult:
        """Reconcile one key. This is the only place where the operator survives any exception, so
        that one training cannot stop the others."""
        failure_reason: str | None = None
        try:
            async with asyncio.timeout(RECONCILE_TIMEOUT):
                result = await self._reconcile(key)
            item.failures = 0
        except Exception as error:
            item.failures += 1
            failure_reason = getattr(error, "reason", None) or type(error).__name__
            result = ReconcileResult()
            # A ClusterError is expected, and its message is enough without a traceback.
            expected = isinstance(error, errors.ClusterError)
            log.log(
                logging.INFO if isinstance(error, errors.Conflict) else logging.ERROR,
                "reconciliation failed",
                exc_info=None if expected else error,
                extra={
                    "namespace": key[0],
                    "training": key[1],
                    "reason": failure_reason,
                    "error": str(error),
                    "failures": item.failures,
                },
            )
        seconds = asyncio.get_running_loop().time() - item.started_at
        self._metrics.observe_reconcile(seconds, failure_reason)
        return result

    def _next_time(self, item: _Item, result: ReconcileResult) -> float:
        """Time of the key's next reconciliation, on the clock of the event loop."""
        now = asyncio.get_running_loop().time()
        if item.failures:
            limit = backoff.delay(item.failures, MIN_INTERVAL, MAX_BACKOFF)
            return max(now + limit * (0.5 + self._jitter() / 2), item.not_before)
        if item.dirty:
            return item.cooldown_until if item.urgent else item.not_before
        wait = RESYNC_PERIOD * (0.9 + self._jitter() / 5)
        if result.wake_at is not None:
            wait = min(wait, (result.wake_at - self._clock()).total_seconds())
        return max(now + wait, item.not_before)

    def _schedule(self, key: Key, item: _Item, when: float) -> None:
        """Make the key's training due for reconciliation at `when`, unless it is due earlier."""
        if item.ready_at is not None:
            return
        loop = asyncio.get_running_loop()
        if item.timer is not None:
            if item.timer.when() <= when:
                return
            item.timer.cancel()
        if when <= loop.time():
            self._make_ready(key)
        else:
            item.timer = loop.call_at(when, self._make_ready, key)

    def _make_ready(self, key: Key) -> None:
        item = self._items[key]
        item.timer, item.ready_at = None, asyncio.get_running_loop().time()
        self._ready.append(key)
        self._has_ready.set()
