"""Runs training scripts as participants, in this process or on several ranks."""
