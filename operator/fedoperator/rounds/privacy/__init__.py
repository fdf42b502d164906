"""Budgets and secure aggregation."""
