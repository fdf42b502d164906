"""A transfer is mentioned a few times while it moves, and at once when it keeps failing."""

from fedoperator.rounds.observed import Problem
from fedoperator.sites.agent.transport.meter import Meter

AWAY = Problem(reason="GatewayAway", message="responded with 504")


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def a_meter(size: int, **options: bool) -> tuple[Meter, Clock]:
    meter = Meter(clock=(clock := Clock()), **options)
    meter.expect({"file": (0, size)})
    return meter, clock


def test_a_transfer_of_an_hour_is_mentioned_once_for_each_tenth() -> None:
    meter, clock = a_meter(3_600_000)
    seen = []
    for second in range(3601):
        clock.now = second
        meter.record_bytes("file", 1000 * second)
        seen.append(meter.read())
    first, *notices = dict.fromkeys(seen)
    assert first is None
    assert [(one.percent, one.rate) for one in notices] == [(n, 1000) for n in range(0, 101, 10)]


def test_only_a_large_upload_is_mentioned_at_once() -> None:
    assert a_meter(2**20, is_upload=True)[0].read().share == "0% of 1 MiB"
    assert a_meter(1000, is_upload=True)[0].read() is None


def test_a_transfer_is_failing_after_three_failures_until_new_bytes_arrive() -> None:
    meter, _ = a_meter(1000)
    for _ in range(3):
        assert meter.read() is None
        meter.record_bytes("file", 10)  # the same bytes again and again
        meter.record_failure(AWAY)
    assert meter.read().problem == AWAY
    meter.record_bytes("file", 11)
    assert meter.read() is None


def test_one_failure_is_enough_after_a_minute_without_progress() -> None:
    meter, clock = a_meter(1000)
    clock.now = 60
    meter.record_failure(AWAY)
    assert meter.read().problem == AWAY
