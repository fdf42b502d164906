"""A queue that reconciles each training soon after a change, but not too often, and never twice at
the same time.

A key is the namespace and name of a training. The queue reconciles a training after events, at the
time that its last reconciliation asked for, and every few minutes (resync). However many events a
training gets, the queue has its key only once. So the number of trainings bounds the queue's memory
and work. The queue repeats a reconciliation that fails.
"""

import asyncio
import logging
import random
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Protocol

from fedoperator.kube import errors

Key = tuple[str, str]
"""Namespace and name of a training."""

MIN_INTERVAL = 1.0
"""Minimum seconds between the starts of two reconciliations of a training, unless the first
reconciliation asks for a shorter pause."""

MAX_COOLDOWN = 5.0
"""The longest rest between a training's reconciliations, in seconds; a rest is twice as long as the
reconciliation before it. A thousand Jobs that start cause a thousand events, and each
reconciliation lists all Jobs. No rest follows a reconciliation that asks for a pause below PAUSE,
because its training has few Jobs. Only a busy API server can make the reconciliation of few Jobs
slow."""

RESYNC_PERIOD = 300.0
"""Seconds after which a training is reconciled even without an event; ±10 %, so that not all
trainings are due at once."""

MAX_BACKOFF = 60.0
RECONCILE_TIMEOUT = 300.0
"""Timeout of a reconciliation in seconds. Every request to the API server has its own, much shorter
timeout."""

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReconcileResult:
    """The answer of a reconciliation to the queue: when to reconcile the training again.

    wake_at: time of the next reconciliation; pause: minimum seconds from the start of this
    reconciliation to the start of the next; gone: whether to forget the key.
    """

    wake_at: datetime | None = None
    min_interval: float = MIN_INTERVAL
    gone: bool = False


class QueueMetrics(Protocol):
    """The queue calls a Watcher with the times of every reconciliation, for metrics. seconds: how
    long the training waited for its reconciliation (`observe_wait`), or how long the reconciliation took
    (`observe_reconcile`)."""

    def observe_wait(self, seconds: float, is_retry: bool) -> None: ...

    def observe_reconcile(self, seconds: float, failure_reason: str | None) -> None: ...


@dataclass(slots=True)
class _Item:
    """The state of a training in the queue: it waits for `timer`, is due since `ready_at`, or is
    being reconciled."""

    started_at: float = float("-inf")
    not_before: float = float("-inf")
    """Earliest start of the key's next reconciliation."""
    cooldown_until: float = float("-inf")
    """Earliest start of the key's next reconciliation if `enqueue` was called with `urgent`."""
    timer: asyncio.TimerHandle | None = None
    ready_at: float | None = None
    running: bool = False
    dirty: bool = False
    urgent: bool = False
    """Whether the repetition that `again` asks for skips the pause between two reconciliations."""
    failures: int = 0


class WorkQueue:
    """Runs the reconciliations of all trainings. Call all methods from the event loop that runs the
    queue."""

    def __init__(
        self,
        reconcile: Callable[[Key], Awaitable[ReconcileResult]],
        *,
        metrics: QueueMetrics | None = None,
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
        """Time at which the last reconciliation ended."""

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
        """Seconds for which a key has been due or running while no reconciliation of any key has
        ended."""
        return min(self.oldest_age(), asyncio.get_running_loop().time() - self._ended_at)

    def enqueue(self, key: Key, *, urgent: bool = False) -> None:
        """Reconcile the key's training soon, or after a back-off if its last reconciliation failed.

        at_once: skip the pause between two reconciliations, because resident processes wait for
        their next tasks. The rest after a long reconciliation still applies, or a thousand resident
        processes would keep a worker busy.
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
        """Reconcile a deleted training once more, to clean up its state. Before `run`, only forget
        its key, as no reconciliation has left any state."""
        if self._running_since is None:
            self.forget(key)
        else:
            self.enqueue(key)

    def forget(self, key: Key) -> None:
        """Cancel the key's next reconciliation and drop the key's state, unless a reconciliation is
        running."""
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
            if self._metrics is not None and due_at is not None:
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
        """Reconcile the training of a key once. After an exception the queue tries the key again,
        and continues to reconcile all other keys.

        No other function of the operator catches exceptions of every kind and continues.
        """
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
                    "said": str(error),
                    "failures": item.failures,
                },
            )
        if self._metrics is not None:
            seconds = asyncio.get_running_loop().time() - item.started_at
            self._metrics.observe_reconcile(seconds, failure_reason)
        return result

    def _next_time(self, item: _Item, result: ReconcileResult) -> float:
        """Time of the key's next reconciliation, on the clock of the event loop."""
        now = asyncio.get_running_loop().time()
        if item.failures:
            limit = min(MAX_BACKOFF, MIN_INTERVAL * 2.0 ** min(item.failures - 1, 10))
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
