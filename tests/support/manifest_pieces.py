"""Completes the YAML on a page of the documentation to a whole training."""

from typing import Any

import pytest

from fedoperator.api.training import TrainingSpec

WHOLE: dict[str, Any] = {
    "apiVersion": "fedtrain.dev/v1alpha1",
    "kind": "FederatedTraining",
    "metadata": {"name": "piece"},
}
REST: dict[str, Any] = {
    "rounds": 3,
    "trainer": {"image": "registry.example.com/piece", "command": ["torchrun", "train.py"]},
    "participants": [
        {"name": f"hospital-{letter}", "scratch": {"claimName": f"scratch-{letter}"}}
        for letter in "abcdefghi"
    ],
    "exchange": {"size": "1Gi"},
}


def whole(piece: dict[str, Any]) -> dict[str, Any] | None:
    """A complete training that contains `piece`, or None if the YAML belongs to another
    resource.
    """
    if piece.get("kind", "FederatedTraining") != "FederatedTraining":
        return None
    spec = piece.get("spec", {key: value for key, value in piece.items() if key not in WHOLE})
    if unknown := set(spec) - {field.alias for field in TrainingSpec.model_fields.values()}:
        pytest.fail(f"no fields of a training: {', '.join(sorted(unknown))}")
    # A recipe brings its own command.
    trainer = {"image": REST["trainer"]["image"]} if "recipe" in spec else REST["trainer"]
    if any("site" in participant for participant in spec.get("participants", ())):
        trainer = {**trainer, "image": f"{trainer['image']}@sha256:{'0' * 64}"}
        spec = {"exchange": {"claimName": "fedtrain-sites"}, **spec}
    spec = {**REST, **spec, "trainer": {**trainer, **spec.get("trainer", {})}}
    if any(key in spec for key in ("stop", "keep")):
        spec.setdefault("evaluation", {})
    return {**WHOLE, "metadata": {**WHOLE["metadata"], **piece.get("metadata", {})}, "spec": spec}
