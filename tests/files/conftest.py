"""Shared fixtures that the tests in this folder use."""

from tests.support.aggregation.federation import tensors

__all__ = ["tensors"]  # fixtures
