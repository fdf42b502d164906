"""Exponential back-off."""

from datetime import timedelta

from fedoperator.common import backoff


def test_the_delay_doubles_up_to_the_limit() -> None:
    assert [backoff.delay(n, 1.0, 5.0) for n in range(1, 6)] == [1, 2, 4, 5, 5]


def test_a_long_outage_does_not_overflow() -> None:
    assert backoff.delay(10**6, timedelta(seconds=10), timedelta(hours=1)) == timedelta(hours=1)
