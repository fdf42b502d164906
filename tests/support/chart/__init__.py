"""Helpers that render, install and inspect the Helm chart."""
