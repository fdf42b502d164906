"""Participants that train with differential privacy."""
