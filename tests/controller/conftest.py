"""Shared fixtures that the tests in this folder use."""

from tests.support.controller.harness import harness

__all__ = ["harness"]  # fixtures
