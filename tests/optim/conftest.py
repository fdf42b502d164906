"""Shared fixtures that the tests in this folder use."""

from tests.support.participant.exchange import exchange, forked

__all__ = ["exchange", "forked"]  # fixtures
