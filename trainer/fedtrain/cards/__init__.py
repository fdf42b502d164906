"""Writes the model cards of exports: at the coordinator, at sites, and in the Job of spec.output.

The operator and the trainer's image both use this package, so it needs neither NumPy nor torch.
"""
