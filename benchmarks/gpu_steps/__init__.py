"""Counts the work in a step of LoRA on a simulated GPU, for fedtrain and for TRL."""
