"""Compares a step of LoRA with peers: its time on a real GPU, or its work on a simulated one."""
