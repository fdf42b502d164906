"""Shared fixtures that the tests in this folder use."""

from tests.support.participant.exchange import exchange, federation, forked

__all__ = ["exchange", "federation", "forked"]  # fixtures
