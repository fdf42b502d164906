"""Decides for each record on its own whether it is for testing, so a growing file moves none."""

import json

from blake3 import blake3

from fedtrain.recipes.data.examples import Example


def is_held_out(example: Example, patient: str | None, share: float) -> bool:
    """Tell whether the hash of the patient, or else of the example, falls into `share`."""
    if patient is not None:
        digest = _hash(patient.strip().casefold())
    elif isinstance(example, str):
        digest = _hash(example)
    else:
        digest = _hash(json.dumps([turn.content for turn in example if turn.role != "system"]))
    return int.from_bytes(digest) < share * 2**64


def _hash(text: str) -> bytes:
    return blake3(text.encode()).digest(8)
