"""Federations that use secure aggregation (sealed updates)."""
