"""Tells the owner of a record that a new training would read it differently."""

from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.data.remedies import Caution


def compare_readings(before: object, now: object, difference: str, version: str) -> list[str]:
    """For `Remarks.for_log`: how `version` and later ones read a record, unless it is `before`."""
    if now == before:
        return []
    if isinstance(now, UnusableRecord):
        difference = f"skip it, since {now}"
    return [Caution(f"is misread as it was before {version}; a new training would {difference}")]
