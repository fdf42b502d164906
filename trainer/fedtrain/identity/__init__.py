"""Participants' keys, the roster of public keys, and the signatures on their updates.

Everything except `statements` needs the `cryptography` package, which the aggregator lacks.
"""
