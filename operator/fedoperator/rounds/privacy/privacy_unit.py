"""Keeps a recipe image of 0.3.0 from training where it may take CoNLL sentences for people.

Neither the operator nor an agent can see an image's version or the data. So they add an argument
that such an image refuses before it reads anything. It is in no offer, and needs no consent.
"""

from fedoperator.api.recipe_command import RecipeCommand
from fedoperator.api.trainer import TrainerFields
from fedoperator.rounds.attempts import old_image
from fedoperator.rounds.observed import Problem
from fedtrain.contract import DOCUMENT_ROLE, EVALUATE_ONLY, UNIT_UNCONFIRMED

ARGUMENT = f"--column={DOCUMENT_ROLE}=-DOCSTART-"
UNSUPPORTED = Problem(
    reason="PrivacyUnitUnsupported",
    message="the recipe of fedtrain 0.3.0 counts each sentence of a CoNLL file as a person; "
    "suspend the training and set spec.trainer.image to 0.4.0 or later",
)
_NEVER_CONLL = (".json", ".jsonl", ".ndjson", ".parquet", ".xlsx")


def may_count_sentences(trainer: TrainerFields) -> bool:
    """Whether the command may train on CoNLL files without a column for the person."""
    command = RecipeCommand.parse(trainer)
    if command is None or not command.info.has_tags or command.has_flag(EVALUATE_ONLY):
        return False
    if command.person is None or command.person.column is not None:
        return False
    return not all(one.lower().endswith(_NEVER_CONLL) for one in command.list_values("--files"))


def explain_wait(failure: Problem) -> Problem | None:
    """What a failed task waits for, if it is a newer image or the owner's confirmation."""
    if old_image.lacks_document_role(failure):
        return UNSUPPORTED
    return failure if failure.reason == UNIT_UNCONFIRMED else None
