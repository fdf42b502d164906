"""Decides for each record on its own whether it is for testing, so a growing file moves none."""

import json

from blake3 import blake3

from fedtrain.recipes.data.shapes import Example


def is_held_out(example: Example, patient: str | None, share: float) -> bool:
    """Tell whether the hash of the patient, or else of the example, falls into `share`."""
    if patient is not None:
        key = patient.strip().casefold()
    elif isinstance(example, str):
        key = example
    else:
        key = json.dumps([turn.content for turn in example if turn.role != "system"])
    return int.from_bytes(blake3(key.encode()).digest(8)) < share * 2**64
