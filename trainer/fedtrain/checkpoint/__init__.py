"""What a participant saves on its scratch volume, between rounds and between attempts.

This package builds on `distributed`, `models` and `files`.
"""
