"""Shared fixtures that the tests in this folder use."""

from tests.support.models.adapters import a_training
from tests.support.participant.exchange import exchange, federation, forked

__all__ = ["a_training", "exchange", "federation", "forked"]  # fixtures
