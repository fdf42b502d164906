"""Lets a recipe state its `READING` in what it publishes. A script of your own has none."""

from contextvars import ContextVar

lowest: ContextVar[int | None] = ContextVar("lowest_reading", default=None)
"""The `lowest_reading` of the running recipe, or None in a script."""
