"""Shared fixtures that the tests in this folder use."""

from tests.support.controller.stage import stage

__all__ = ["stage"]  # fixtures
