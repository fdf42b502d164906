"""Shared fixtures that the tests in this folder use."""

from tests.support.strategies.training import a_training

__all__ = ["a_training"]  # fixtures
