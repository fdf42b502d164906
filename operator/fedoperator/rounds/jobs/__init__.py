"""Which Jobs exist, and what they report."""
