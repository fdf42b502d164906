"""Shared fixtures that the tests in this folder use."""

from tests.support.participant.exchange import exchange, forked, numpy_script

__all__ = ["exchange", "forked", "numpy_script"]  # fixtures
