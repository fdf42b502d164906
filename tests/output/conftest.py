"""Fixtures for the tests of the output."""

from tests.support.models.adapters import a_training

__all__ = ["a_training"]  # fixtures
