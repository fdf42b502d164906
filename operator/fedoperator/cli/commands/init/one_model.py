"""Gives unequal participants one shared model instead of a fine-tuned one for each.

Fine-tuning makes a model forget the labels that its participant lacks. So its epochs go into twice
as many rounds instead, at a rate that falls from twice the usual one for unequal participants.
docs/benchmarks/fine-tuning.md measures where that works.
"""

import argparse
from collections.abc import Mapping
from typing import Any

from fedoperator.cli.commands.init import tuning
from fedtrain.contract import MOST_EPOCHS
from fedtrain.contract.splitting import SplitResult

_FACTOR = 2
ROUNDS = _FACTOR * tuning.UNEQUAL_ROUNDS
_PEAK_RATE = (
    _FACTOR * tuning.UNEQUAL_RATE_FACTOR * tuning.choose_lora_rate("SFT", tuning.MEASURED_WIDTH)
)


def is_suitable(options: argparse.Namespace, result: SplitResult, width: int | None) -> bool:
    """Whether the training is of the kind for which one model has proved as good."""
    if not result.has_label_answers:  # It would memorize free text more, and answer no better.
        return False
    if result.has_images or width is None or width > tuning.MEASURED_WIDTH:
        return False
    if options.epsilon is not None or options.steps:
        return False
    if options.rounds not in (None, ROUNDS) or options.epochs not in (None, MOST_EPOCHS):
        return False
    records = [share.train for share in result.shares]
    usual = tuning.choose_tuning(result.recipe, records, None)
    rounds = tuning.choose_rounds(records, usual["rounds"], usual["recipe"]["epochs"])
    return rounds == tuning.UNEQUAL_ROUNDS  # They are unequal, and this is no brief trial.


def choose_rate() -> dict[str, Any]:
    """The recipe's settings, for `MOST_EPOCHS` in `ROUNDS`."""
    return {"learningRate": _PEAK_RATE, "schedule": "Linear"}


def has_rate(recipe: Mapping[str, Any]) -> bool:
    """Whether a recipe still has these settings. A classifier's head can have them by chance."""
    return recipe.get("name") == "SFT" and choose_rate().items() <= recipe.items()


def undo(spec: dict[str, Any]) -> None:
    """Go back to the usual rounds and rate for unequal participants, if the spec `has_rate`."""
    spec["recipe"]["learningRate"] /= _FACTOR
    del spec["recipe"]["schedule"]
    if spec.get("rounds") == ROUNDS:
        spec["rounds"] = tuning.UNEQUAL_ROUNDS
        if spec.get("evaluation"):
            spec["evaluation"]["every"] = spec["rounds"]
