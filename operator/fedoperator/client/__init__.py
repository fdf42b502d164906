"""Reads manifests, reads trainings from a cluster or a run directory, and applies them.

This is the library beneath both `cli` and `notebook`, and it imports neither.
"""
