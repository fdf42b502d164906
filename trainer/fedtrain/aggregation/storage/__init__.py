"""Prepares the exchange volume, and imports, reads, writes and prunes the models on it."""
