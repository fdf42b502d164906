"""What a model card says about a training, beyond what the model's own files say."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypedDict


class LabelSection(TypedDict):
    """The scores of each label, as text."""

    title: str
    headers: list[str]
    rows: list[list[str]]
    notes: list[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class TrainingFacts:
    """What a model card says about the training of one global model.

    Attributes:
        name: name of the training.
        privacy: its guarantee in words, or None if that is unknown.
        metrics: the metrics of this very model.
        bases: for each metric, whether it is over all records or a mean over participants.
        hub, commit: the base model that the training fetched.
        system_prompt, settings: the recipe's system prompt, and its other options in words.
        participants: the names of all participants, with or without an update.
        verdict: rows of the card's table, each a heading and a text, on why this model was chosen
            and whether the participants gained.
        labels: the scores of each label, if the model has any.
    """

    name: str
    privacy: str | None = None
    metrics: Mapping[str, float] = field(default_factory=dict)
    bases: Mapping[str, str] = field(default_factory=dict)
    hub: str | None = None
    commit: str | None = None
    system_prompt: str | None = None
    settings: Sequence[str] | None = None
    participants: Sequence[str] = field(default_factory=list)
    verdict: Sequence[Sequence[str]] = field(default_factory=list)
    labels: LabelSection | None = None
