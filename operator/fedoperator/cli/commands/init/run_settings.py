"""Gives a project's manifest the settings of one of its runs.

A run stores its spec with all defaults, and with placeholders for what only a cluster needs, so
only the values that differ from the project's are copied.
"""

from collections.abc import Mapping
from typing import Any

from fedoperator.api.training import TrainingSpec
from fedoperator.client import cluster_fields
from fedoperator.runtime.local_commands import NO_IMAGE


def parse_spec(document: dict[str, Any]) -> TrainingSpec:
    """The spec of a valid manifest, as `fedtrain run` would store it."""
    return TrainingSpec.model_validate(cluster_fields.fill_in(document)["spec"])


def adopt(document: dict[str, Any], used: TrainingSpec) -> dict[str, Any]:
    """A copy of the valid `document` that asks for the same training as `used`."""
    own, wanted = parse_spec(document).to_dict(), used.to_dict()
    without_volume = {key: value for key, value in document["spec"].items() if key != "exchange"}
    if used.exchange == parse_spec(document | {"spec": without_volume}).exchange:
        wanted["exchange"] = own["exchange"]
    return document | {"spec": _copy_changes(document["spec"], own, wanted)}


def _copy_changes(
    written: Mapping[str, Any], own: Mapping[str, Any], wanted: Mapping[str, Any]
) -> dict[str, Any]:
    result = dict(written)
    for key in {**own, **wanted}:
        old, new = own.get(key), wanted.get(key)
        if new in (old, NO_IMAGE):
            continue
        if isinstance(old, dict) and isinstance(new, dict):
            result[key] = _copy_changes(written.get(key) or {}, old, new)
        elif new is None:
            result.pop(key, None)
        else:
            result[key] = new
    return result
