"""Runs the training script for `fedtrain.launch`, detects hangs, and reports how the script ended.

This code runs as PID 1 of a participant's container, so it needs only the standard library.
"""
