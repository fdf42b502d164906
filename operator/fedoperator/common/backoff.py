"""Exponential back-off."""

from datetime import timedelta


def delay[Duration: (float, timedelta)](
    failures: int, first: Duration, limit: Duration
) -> Duration:
    """The wait after `failures` consecutive failures: `first`, then doubling up to `limit`."""
    doublings = min(max(failures - 1, 0), 20)  # capped, so that a long outage cannot overflow
    return min(first * (1 << doublings), limit)
