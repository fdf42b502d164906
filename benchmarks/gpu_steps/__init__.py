"""Compares a step of LoRA with TRL's: its time on a real GPU, or its work on a simulated one."""
