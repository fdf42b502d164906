"""Chooses how long and how fast the manifest of `fedtrain init` trains."""

from collections.abc import Sequence
from typing import Any


def choose_tuning(
    recipe: str, records: Sequence[int], labels: int, epsilon: float | None
) -> dict[str, Any]:
    """The part of `spec` that says how to train.

    Args:
        recipe: The recipe's name.
        records: Each participant's number of training records.
        labels: The number of labels, or 0 if the recipe has none.
        epsilon: The budget with shared noise, or None for a training without privacy.
    """
    spec: dict[str, Any] = {"rounds": 4, "recipe": {}}
    if recipe == "TextClassification":
        spec = {"rounds": 10, "recipe": {"freezeBase": True}}
    elif recipe == "SFT" and epsilon is None:
        spec["recipe"] = {"steps": 10, "batchSize": 8, "learningRate": 0.001}
        spec["adapters"] = {"aggregation": "Product", "rank": 8}
    elif recipe == "SFT":
        spec["adapters"] = {"rank": 8}
    if epsilon is not None:
        spec |= {"rounds": 60, "strategy": {"name": "FedAdam"}}
    return spec | {"evaluation": {"every": spec["rounds"]}}
