"""Tests the operator's queue, on a clock that jumps ahead when all tasks wait."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime, timedelta

import pytest

from fedoperator.controller import work_queue
from fedoperator.controller.work_queue import Key, ReconcileResult, WorkQueue
from fedoperator.kube import errors
from tests.support.controller.virtual_clock import run

KEY = ("default", "digits")
START = datetime(2026, 1, 1, tzinfo=UTC)


def now() -> float:
    return asyncio.get_running_loop().time()


class Looks:
    """Records each reconcile with its time; `answer` returns the result of the reconcile."""

    def __init__(
        self, answer: Callable[[Key], ReconcileResult] = lambda key: ReconcileResult()
    ) -> None:
        self.answer = answer
        self.seen: list[tuple[float, Key]] = []
        self.failed: list[str | None] = []
        self.waits: list[tuple[float, bool]] = []
        self.under_way: list[Key] = []
        self.lasts = 0.0

    async def __call__(self, key: Key) -> ReconcileResult:
        assert key not in self.under_way, "one look per key at a time"
        self.under_way.append(key)
        try:
            self.seen.append((now(), key))
            await asyncio.sleep(self.lasts)
            return self.answer(key)
        finally:
            self.under_way.remove(key)

    def observe_wait(self, seconds: float, is_retry: bool) -> None:
        self.waits.append((round(seconds, 3), is_retry))

    def observe_reconcile(self, seconds: float, failure_reason: str | None) -> None:
        self.failed.append(failure_reason)

    @property
    def times(self) -> list[float]:
        return [round(when, 3) for when, _ in self.seen]


@contextlib.asynccontextmanager
async def running(looks: Looks, workers: int = 2) -> AsyncIterator[WorkQueue]:
    queue = WorkQueue(
        looks,
        metrics=looks,
        clock=lambda: START + timedelta(seconds=now()),
        jitter=lambda: 1.0,
    )
    task = asyncio.create_task(queue.run(workers))
    await asyncio.sleep(0)
    try:
        yield queue
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def test_a_key_woken_many_times_is_reconciled_once():
    async def main():
        looks = Looks()
        async with running(looks) as queue:
            for _ in range(100):
                queue.enqueue(KEY)
            await asyncio.sleep(30)
        assert looks.times == [0]

    run(main())


def test_the_watcher_gets_the_time_that_a_key_was_due_and_whether_it_is_a_retry():
    def fails_once(key: Key) -> ReconcileResult:
        if key == KEY and len(looks.seen) == 1:
            raise RuntimeError
        return ReconcileResult()

    looks = Looks(fails_once)

    async def main():
        looks.lasts = 2.0
        async with running(looks, workers=1) as queue:
            queue.enqueue(KEY)
            queue.enqueue(("default", "other"))
            await asyncio.sleep(30)
        assert looks.waits == [(0, False), (2, False), (0, True)]

    run(main())


@pytest.mark.parametrize(
    ("asked", "times"),
    [
        (ReconcileResult(), [0, 1, 2, 3, 4]),
        (ReconcileResult(min_interval=0.25), [number / 4 for number in range(19)]),
    ],
)
def test_a_key_is_reconciled_at_most_once_a_second_unless_it_asks_for_more(asked, times):
    async def main():
        looks = Looks(lambda key: asked)
        async with running(looks) as queue:
            for _ in range(90):
                queue.enqueue(KEY)
                await asyncio.sleep(0.05)
        assert looks.times == times

    run(main())


def test_a_wake_during_a_reconcile_is_followed_by_exactly_one_more():
    async def main():
        looks = Looks()
        looks.lasts = 1.0
        async with running(looks, workers=4) as queue:
            queue.enqueue(KEY)
            for _ in range(9):
                await asyncio.sleep(0.1)
                queue.enqueue(KEY)
            await asyncio.sleep(30)
        assert looks.times == [0, 3]

    run(main())


def test_a_long_line_that_moves_does_not_stand():
    """If a long queue counted as a failure, restarts would reset the queue's order, and the last
    trainings would never be reconciled.
    """

    async def main():
        looks = Looks()
        looks.lasts = 2.0
        async with running(looks, workers=1) as queue:
            for number in range(1000):
                queue.enqueue(("default", f"digits-{number}"))
            await asyncio.sleep(501)
            assert (queue.oldest_age(), queue.stalled_for()) == (501, 1)
            looks.lasts = 100.0
            await asyncio.sleep(100)
            assert queue.stalled_for() == 99

    run(main())


def test_an_urgent_wake_up_still_waits_for_the_pause_after_a_long_reconcile():
    """A thousand resident pods may report one after the other, and each reconcile of their training
    lists all their Jobs.
    """

    async def main():
        looks = Looks()
        looks.lasts = 2.0
        async with running(looks) as queue:
            for _ in range(170):
                queue.enqueue(KEY, urgent=True)
                await asyncio.sleep(0.1)
        assert looks.times == [0, 6, 12]

    run(main())


def test_after_a_long_reconcile_a_key_waits_twice_as_long_up_to_a_limit():
    async def main(lasts: float, pause: float = 1.0) -> list[float]:
        looks = Looks(lambda key: ReconcileResult(min_interval=pause))
        looks.lasts = lasts
        async with running(looks) as queue:
            for _ in range(300):
                queue.enqueue(KEY)
                await asyncio.sleep(0.1)
        return looks.times[:3]

    assert run(main(0.2)) == [0, 1, 2]
    assert run(main(2.0)) == [0, 6, 12]
    assert run(main(10.0)) == [0, 15, 30]
    assert run(main(2.0, pause=0.25)) == [0, 2, 4], "few Jobs are listed quickly: a server was busy"


def test_different_keys_are_reconciled_concurrently():
    async def main():
        looks = Looks()
        looks.lasts = 5.0
        async with running(looks, workers=2) as queue:
            for name in "abc":
                queue.enqueue(("default", name))
            await asyncio.sleep(30)
        assert looks.times == [0, 0, 5]

    run(main())


def test_a_key_is_reconciled_at_the_time_that_it_requested():
    async def main():
        moments = iter([ReconcileResult(wake_at=START + timedelta(seconds=42))])
        looks = Looks(lambda key: next(moments, ReconcileResult()))
        async with running(looks) as queue:
            queue.enqueue(KEY)
            await asyncio.sleep(100)
        assert looks.times == [0, 42]

    run(main())


def test_a_wake_up_time_in_the_past_requeues_in_a_second():
    async def main():
        looks = Looks(lambda key: ReconcileResult(wake_at=START - timedelta(hours=1)))
        async with running(looks) as queue:
            queue.enqueue(KEY)
            await asyncio.sleep(3.5)
        assert looks.times == [0, 1, 2, 3]

    run(main())


def test_a_wake_comes_before_the_moment_asked_for():
    async def main():
        looks = Looks(lambda key: ReconcileResult(wake_at=START + timedelta(seconds=60)))
        async with running(looks) as queue:
            queue.enqueue(KEY)
            await asyncio.sleep(10)
            queue.enqueue(KEY)
            await asyncio.sleep(20)
        assert looks.times == [0, 10]

    run(main())


def test_without_any_event_a_key_is_reconciled_every_few_minutes():
    async def main():
        looks = Looks()
        async with running(looks) as queue:
            queue.enqueue(KEY)
            await asyncio.sleep(1000)
        assert looks.times == [0, 330, 660, 990]

    run(main())


def test_failures_are_tried_again_ever_later_but_at_least_every_minute():
    async def main():
        looks = Looks(lambda key: 1 / 0)  # type: ignore[arg-type, return-value]
        async with running(looks) as queue:
            queue.enqueue(KEY)
            await asyncio.sleep(300)
        waits = [b - a for a, b in zip(looks.times, looks.times[1:], strict=False)]
        assert waits == [1, 2, 4, 8, 16, 32, 60, 60, 60]
        assert set(looks.failed) == {"ZeroDivisionError"}

    run(main())


def test_an_event_does_not_cut_a_backoff_short_and_success_ends_it():
    async def main():
        outcomes = iter([errors.Unavailable("no"), errors.Unavailable("no")])

        def answer(key: Key) -> ReconcileResult:
            error = next(outcomes, None)
            if error is not None:
                raise error
            return ReconcileResult()

        looks = Looks(answer)
        async with running(looks) as queue:
            for _ in range(45):
                queue.enqueue(KEY)
                await asyncio.sleep(0.1)
        assert looks.times == [0, 1, 3, 4]

    run(main())


def test_a_key_that_fails_does_not_delay_other_keys():
    async def main():
        looks = Looks(lambda key: ReconcileResult() if key == KEY else 1 / 0)  # type: ignore[return-value]
        async with running(looks, workers=1) as queue:
            queue.enqueue(("default", "broken"))
            await asyncio.sleep(40)
            queue.enqueue(KEY)
            await asyncio.sleep(0.1)
            assert looks.seen[-1] == (40, KEY)

    run(main())


def test_a_reconcile_that_hangs_is_ended_and_counted():
    async def main():
        looks = Looks()
        looks.lasts = 10_000.0
        async with running(looks, workers=1) as queue:
            queue.enqueue(KEY)
            await asyncio.sleep(100)
            assert queue.oldest_age() == pytest.approx(100)
            await asyncio.sleep(work_queue.RECONCILE_TIMEOUT)
            assert looks.failed == ["TimeoutError"]

    run(main())


def test_a_deleted_key_takes_no_memory():
    async def main():
        looks = Looks(lambda key: ReconcileResult(gone=True))
        async with running(looks) as queue:
            for number in range(1000):
                queue.enqueue(("default", f"t{number}"))
            await asyncio.sleep(10)
            assert (queue.keys, queue.depth) == (0, 0)

    run(main())


def test_a_key_woken_while_found_gone_is_reconciled_again():
    async def main():
        looks = Looks(lambda key: ReconcileResult(gone=True))
        looks.lasts = 1.0
        async with running(looks) as queue:
            queue.enqueue(KEY)
            await asyncio.sleep(0.5)
            queue.enqueue(KEY)
            await asyncio.sleep(10)
            assert looks.times == [0, 3]
            assert queue.keys == 0

    run(main())


def test_forget_takes_a_key_out_wherever_it_waits():
    async def main():
        looks = Looks()
        queue = WorkQueue(looks, metrics=looks)
        queue.enqueue(KEY)
        assert queue.depth == 1
        queue.forget(KEY)
        assert (queue.keys, queue.depth) == (0, 0)
        queue.forget(KEY)

    run(main())


def test_before_it_runs_the_queue_collects_keys_and_nothing_counts_as_late():
    async def main():
        looks = Looks()
        queue = WorkQueue(looks, metrics=looks)
        queue.enqueue(KEY)
        await asyncio.sleep(1000)
        assert queue.oldest_age() == 0
        task = asyncio.create_task(queue.run(1))
        await asyncio.sleep(0)
        assert queue.oldest_age() == 0
        await asyncio.sleep(0.1)
        assert looks.times == [1000]
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    run(main())


def test_expected_errors_are_one_line_and_unexpected_ones_come_with_a_traceback(caplog):
    async def main(error: Exception) -> None:
        def answer(key: Key) -> ReconcileResult:
            raise error

        async with running(Looks(answer)) as queue:
            queue.enqueue(KEY)
            await asyncio.sleep(0.1)

    with caplog.at_level(logging.INFO):
        run(main(errors.RequestRejected("exceeded quota")))
        run(main(KeyError("metadata")))
    # An asyncio task of an earlier test may log an error when it is garbage-collected.
    refused, unexpected = (said for said in caplog.records if said.name == work_queue.log.name)
    assert (refused.reason, refused.error, refused.exc_info) == ("Refused", "exceeded quota", None)
    assert unexpected.exc_info is not None
