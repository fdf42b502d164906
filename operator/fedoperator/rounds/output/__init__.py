"""Delivers the final model to the volume that spec.output names.

- `output_check`: finds out before round 1 whether the model can be written there.
- `output`: writes it after the last round.
"""
