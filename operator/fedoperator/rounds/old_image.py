"""Recognizes the failure of a recipe whose image is too old for one of its settings."""

from fedoperator.rounds.observed import Problem
from fedtrain.contract import RECIPE_OPTIONS, name_field

_REFUSAL = ": error: unrecognized arguments: "


def explain_failure(problem: Problem) -> Problem | None:
    """The problem with the fields at fault and the remedy, or None if it has another cause."""
    refused = {word.partition("=")[0] for word in problem.message.partition(_REFUSAL)[2].split()}
    settings = (name for name, one in RECIPE_OPTIONS.items() if one.name in refused)
    fields = [f"recipe.{name_field(name)}" for name in settings]
    if not fields:
        return None
    message = f"fedtrain is too old for {', '.join(fields)}; upgrade the image or the package"
    return Problem(reason=problem.reason, message=message)
