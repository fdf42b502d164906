"""Shared fixtures that the tests in this folder use."""

from tests.support.participant.exchange import exchange, federation, forked, numpy_script

__all__ = ["exchange", "federation", "forked", "numpy_script"]  # fixtures
