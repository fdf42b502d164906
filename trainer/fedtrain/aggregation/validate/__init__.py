"""Checks the untrusted updates, and decides and reports which of them are accepted."""
