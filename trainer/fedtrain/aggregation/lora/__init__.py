"""Aggregates LoRA adapters by their products B·A, and measures the error of the result."""
