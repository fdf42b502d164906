"""Compares a language model that is trained with shared noise with training alone."""
