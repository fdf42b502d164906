"""Finds, shows and changes a privacy ledger for its owner."""
