"""personalization.fineTune with a recipe, whose `parameters` are some fields of spec.recipe.

They are only those that a recipe reads in each round. A resident pod keeps its model and its tokens
for the fine-tuning, so it would ignore any other.
"""

from collections.abc import Mapping
from typing import Any

from fedoperator.api.recipe import Recipe

_LENGTHS = ("steps", "epochs", "duration")
SETTINGS = (*_LENGTHS, "batchSize", "learningRate", "schedule", "warmup")

PRIVATE_SLOWDOWN = 3
"""With a privacy budget, the recipe's learning rate is divided by this. At the full rate, some
sites forget more of the shared model than they learn from their own records."""


def merge_settings(recipe: Recipe, parameters: Mapping[str, Any]) -> dict[str, Any]:
    """spec.recipe with `parameters`, unvalidated. Any length of a round replaces the recipe's."""
    given = {name: value for name, value in parameters.items() if value is not None}
    replaced = _LENGTHS if given.keys() & _LENGTHS else ()
    return {name: v for name, v in recipe.to_dict().items() if name not in replaced} | given


def compare_lengths(tuning: Mapping[str, Any], usual: Mapping[str, Any]) -> float | None:
    """The ratio of the records that two tasks train on, if both count epochs or both steps."""
    if "epochs" in tuning and "epochs" in usual:
        ratio = tuning["epochs"] / usual["epochs"]
    elif "steps" in tuning and "steps" in usual:
        ratio = tuning["steps"] * tuning["batchSize"] / (usual["steps"] * usual["batchSize"])
    else:
        return None
    return round(float(ratio), 6)  # 2.1 / 0.3 would be slightly more than seven
