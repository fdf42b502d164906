"""Checking and writing `spec.output`."""
