"""Exponential back-off."""

from collections.abc import Iterator


def delays(first: float, longest: float) -> Iterator[float]:
    """Yield an endless series of delays that double from `first` up to `longest`."""
    while True:
        yield first
        first = min(2 * first, longest)
