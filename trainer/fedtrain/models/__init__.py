"""Reads and changes the tensors of a script's model by name, for any framework.

`weights` defines the interface, and `factory` picks the implementation for a torch module, a PEFT
adapter or numpy arrays. This package builds on `files`, `optim` and `distributed`.
"""
