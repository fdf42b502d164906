"""Tiny models, adapters and checkpoints."""
