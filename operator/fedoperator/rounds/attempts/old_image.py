"""Recognizes the failure of a task whose image is too old for one of the settings.

A released image says so only in words, and this is the one module that reads them.
"""

import re

from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.observed import Problem
from fedtrain.contract import DOCUMENT_ROLE, RECIPE_OPTIONS, name_field

_REFUSAL = ": error: unrecognized arguments: "
_TOKEN_ROWS = re.compile(r"trainable_tokens[^ ]* is (\[.*\] )?in the global model")
"""What an image before 0.6.0 says of the rows that SFT trains for the tokens of a template."""
_UNKNOWN_FIELD = "does not fit this version of fedtrain"
"""What the trainers of all versions say about a task with a field that they do not know."""


def has_unknown_field(problem: Problem) -> bool:
    """Whether the image has refused the task for a field that it does not know."""
    return problem.reason == "BadTask" and _UNKNOWN_FIELD in problem.message


def lacks_field(problem: Problem, name: str) -> bool:
    """Whether the image has refused the task because it does not know this field."""
    return has_unknown_field(problem) and repr(name) in problem.message


def lacks_document_role(problem: Problem) -> bool:
    """Whether a recipe of 0.3.0 has refused `privacy_unit.ARGUMENT`."""
    return problem.reason == "BadRecipe" and f"columns: {DOCUMENT_ROLE} is not" in problem.message


def has_import_hint(problem: Problem) -> bool:
    """Whether a mismatch already mentions spec.model.claimName, as those of 0.2.0 always do."""
    return "claimName" in problem.message


def explain_failure(problem: Problem) -> Problem | None:
    """The problem with the fields at fault and the remedy, or None if it has another cause."""
    refused = {word.partition("=")[0] for word in problem.message.partition(_REFUSAL)[2].split()}
    options = {name: one for name, one in RECIPE_OPTIONS.items() if one.name in refused}
    fields = [one.outside or f"recipe.{name_field(name)}" for name, one in options.items()]
    if problem.reason == "SchemaMismatch" and _TOKEN_ROWS.search(problem.message):
        fields = ["the token embeddings that this adapter trains"]
    if not fields:
        return None
    message = f"fedtrain is too old for {', '.join(fields)}; upgrade the image or the package"
    return Problem(reason=problem.reason, message=message)


def explain_merge_failure(spec: TrainingSpec, problem: Problem) -> Problem:
    """Add a likely cause if the output's container failed without a word, as Python does in an
    image that lacks the program."""
    if problem.reason != "Error" or spec.output is None or not spec.output.merge:
        return problem
    hint = (
        "if its log says that fedtrain.output is missing, the trainer's image is older than 0.5.0, "
        "so suspend the training and change the image, or remove output.merge"
    )
    return Problem(reason=problem.reason, message=f"{problem.message}; {hint}")
