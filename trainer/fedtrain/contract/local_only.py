"""The tasks whose results stay at the participant, because a privacy budget does not cover them.

They leave these files in `$FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/`:

    evaluations.jsonl, alone.jsonl, personalize.jsonl   a line of metrics, or an error, per attempt
    labels.jsonl                                        each label's scores, per evaluation
    alone.log, personalize.log                          what the script has printed
    personal/<round>-<attempt>/                         the fine-tuned model
"""

from collections.abc import Mapping

from fedtrain.contract.results import Receipt
from fedtrain.contract.roles import Product, Role
from fedtrain.contract.tasks import ParticipantTask

LOCAL_RESULT_FILES: Mapping[Role, str] = {
    Role.EVALUATE: "evaluations.jsonl",
    Role.PERSONALIZE: "personalize.jsonl",
    Role.ALONE: "alone.jsonl",
}

LOCAL_LABELS_FILE = "labels.jsonl"

LOCAL_RESULT_NOTE = "result.json"
"""File in `FEDTRAIN_LEDGER` with a copy of the task's line, for a site's agent."""

PERSONAL_FOLDER = "personal"
LOCAL_ONLY_FOLDER = "local-only"
"""The folder in which a local-only task works, and which no other task opens."""

SHARED_NOISE_ALONE_ROUNDS = 10
"""The most rounds of the baseline Alone if the federation's rounds are single steps."""


def is_only_acknowledged(task: ParticipantTask) -> bool:
    """Whether the task measures a model although it has a privacy budget. It spends nothing, so the
    coordinator gets the same receipt whatever happens in it, even if it fails."""
    traits = task.role.traits
    return task.budget is not None and traits.within_budget and traits.product is Product.METRICS


def is_local_only(task: ParticipantTask) -> bool:
    """Whether the task is only acknowledged, and trains that model first, without noise."""
    return is_only_acknowledged(task) and task.role.traits.trains


def build_acknowledgement(task: ParticipantTask) -> Receipt:
    """The receipt of a task that is only acknowledged, which has only what the task says."""
    return Receipt(
        training=task.uid,
        round=task.round,
        participant=task.participant,
        attempt=task.attempt,
        base=None if task.model is None else task.model.digest,
        digest=None,
        size=0,
        samples=0,
    )


def count_alone_rounds(rounds: int, *, shares_noise: bool) -> int:
    """How many ordinary rounds a participant trains alone after `rounds` of the federation."""
    return min(rounds, SHARED_NOISE_ALONE_ROUNDS) if shares_noise else rounds
