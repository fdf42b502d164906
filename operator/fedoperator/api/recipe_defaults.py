"""Chooses how long and how fast SFT trains without a budget, where the manifest does not say.

The choice depends on the rounds, the participants and the model. The first two can change, and the
last is known only once round 0 has made the initial model, so the status keeps the choice.
docs/benchmarks/fine-tuning.md measures what these values achieve.
"""

import math
from typing import Literal

from fedoperator.api.base import StatusModel
from fedoperator.api.recipe import Recipe

USUAL_EPOCHS = 2
"""Those of all rounds together, so that more rounds do not mean more memorization."""

_NARROW_WIDTH, _NARROW_RATE = 576, 0.004
"""The hidden size of SmolLM2-135M, and the rate from which its LoRA falls."""
LARGE_WIDTH, _LARGE_RATE = 4096, 0.0004
"""The same for Llama 3.1 8B and all wider models."""


class RecipeDefaults(StatusModel):
    """The values of spec.recipe that fedtrain has chosen for SFT, and that the training keeps."""

    epochs: float | None = None
    """Epochs in each round, if the manifest gives no length."""

    learning_rate: float | None = None
    """Peak learning rate of LoRA, if the manifest gives none."""

    schedule: Literal["Linear"] | None = None
    """Schedule of that rate, if the manifest gives none."""

    def fill(self, recipe: Recipe) -> Recipe:
        return recipe.replace(**{name: value for name, value in self if value is not None})


def choose(recipe: Recipe, *, turns: float, lora: bool, width: int | None) -> RecipeDefaults:
    """What the recipe lacks.

    Args:
        turns: The number of rounds to which a participant can expect an invitation.
        width: The model's hidden size. With None, each round is an epoch at a rate that suits any
            model, because in two epochs that rate would teach a small one little.
    """
    lacks_length = not (recipe.steps or recipe.epochs or recipe.duration)
    lacks_rate = lora and recipe.learning_rate is None
    if width is None:
        return RecipeDefaults(
            epochs=recipe.info.settings["epochs"] if lacks_length else None,
            learning_rate=recipe.info.choose_learning_rate(lora=True) if lacks_rate else None,
        )
    chosen = RecipeDefaults(epochs=min(1.0, USUAL_EPOCHS / turns) if lacks_length else None)
    if not lacks_rate:
        return chosen
    rate = _choose_falling_rate(width)
    if recipe.schedule is None:
        return chosen.replace(learning_rate=rate, schedule="Linear")
    return chosen.replace(learning_rate=rate / 2 if recipe.schedule == "Constant" else rate)


def _choose_falling_rate(width: int) -> float:
    """Between the two known widths, the rate follows a power of the width."""
    inside = min(max(width, _NARROW_WIDTH), LARGE_WIDTH)
    position = math.log(inside / _NARROW_WIDTH, LARGE_WIDTH / _NARROW_WIDTH)
    return round(_NARROW_RATE * math.pow(_LARGE_RATE / _NARROW_RATE, position), 4)
