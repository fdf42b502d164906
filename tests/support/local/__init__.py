"""Helpers for the tests of `fedtrain run`."""
