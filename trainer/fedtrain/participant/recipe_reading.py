"""Lets a recipe state its `READING` in what it publishes. A script of your own has none."""

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar

lowest: ContextVar[int | None] = ContextVar("lowest_reading", default=None)
"""The `lowest_reading` of the running recipe, or None in a script."""


@contextlib.contextmanager
def declare(lowest_reading: int) -> Iterator[None]:
    token = lowest.set(lowest_reading)
    try:
        yield
    finally:
        lowest.reset(token)
