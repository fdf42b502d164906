"""Measures whether the members of a federation gain, against training alone and pooled."""
