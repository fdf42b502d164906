"""Compares shared noise with local noise, training alone, and Opacus on the pooled data."""
