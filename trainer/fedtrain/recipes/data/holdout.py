"""Decides for each record on its own whether it is for testing, so a growing file moves none."""

from blake3 import blake3


def is_held_out(key: str, patient: str | None, share: float) -> bool:
    """Tell whether the hash of the patient, or else of the record's key, falls into `share`."""
    text = key if patient is None else patient.strip().casefold()
    return int.from_bytes(blake3(text.encode()).digest(8)) < share * 2**64
