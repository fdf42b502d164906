"""The figures of `evaluation.memorization`, which travel as metrics, and the words for them."""

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, fields
from typing import Self, TypeVar

__all__ = [
    "CHECKED_PARTICIPANTS",
    "MEMORIZATION_LIMITS",
    "MEMORIZATION_METRICS",
    "MEMORIZATION_REMEDIES",
    "PASSAGES_FILE",
    "Memorization",
    "add_memorization",
    "describe_repeats",
    "drop_memorization",
]

PASSAGES_FILE = "repeated-{}.txt"
"""In `ANSWERS_FOLDER`, for the model of each checked round."""
MEMORIZATION_LIMITS = (
    "The check covers a sample of the text that the model learned, word for word, and not "
    "paraphrases, prompts or images. So the model may reveal more than the check finds. The other "
    "members of the training hold the model already, and can get the same out of it."
)
MEMORIZATION_REMEDIES = (
    "fedtrain does not stop a release, so the members must agree on a remedy: remove duplicates "
    "and identifiers and train again, train for fewer epochs, choose an earlier model that still "
    "exists, or train with a privacy budget."
)
_PREFIX = "memorization_"

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Memorization:
    """What one participant has found for one model. Each field is a metric.

    Attributes:
        participants: Always 1, so that its sum says how many participants were checked.
        records: The number of distinct training records that were looked at.
        trained: How many of them were sampled from those that the participant has trained on.
        repeated: How many of them have a passage that counts.
        unfit: 1 if the base model's loss already tells training records from test records.
        auc, auc_low, auc_high: How well the drop in a record's loss does, and the 95% interval.
    """

    participants: float = 1
    records: float
    trained: float
    repeated: float
    unfit: float
    auc: float
    auc_low: float
    auc_high: float

    @classmethod
    def from_metrics(cls, metrics: Mapping[str, float]) -> Self | None:
        """None unless all of the figures are among `metrics`."""
        if not all(name in metrics for name in MEMORIZATION_METRICS):
            return None
        return cls(**{name.removeprefix(_PREFIX): metrics[name] for name in MEMORIZATION_METRICS})

    def to_metrics(self) -> dict[str, float]:
        return {_PREFIX + name: value for name, value in asdict(self).items()}

    @property
    def tells_records_apart(self) -> bool:
        return self.auc_low > 0.5 and not self.unfit

    def summarize(self) -> str:
        counted = describe_repeats(self.repeated, self.records)
        return f"{counted}, AUC {self._format_auc()}" + (", but unfit" if self.unfit else "")

    def explain(self) -> list[str]:
        """Paragraphs for the owner of the records."""
        source = "the records that were trained on"
        if not self.trained:
            source = "the training files, because it is not known which records were trained on"
        counted = (
            f"The model {describe_repeats(self.repeated, self.records)}, when it is given the text "
            f"that comes before. They were sampled from {source}, and include the most duplicated "
            "ones."
        )
        meaning = "So the check cannot tell them apart."
        if self.tells_records_apart:
            meaning = "So whoever has a record and the model can guess whether it was trained on."
        if self.unfit:
            meaning = (
                "This comparison is unfit, because the base model already tells the two sets "
                "apart, so do not rely on the count either. Draw the test records at random."
            )
        compared = (
            "The AUC says how well training records can be told from test records, where 0.5 is "
            f"chance and 1 is certainty. It is {self._format_auc()}. {meaning}"
        )
        needs_remedy = self.repeated or self.tells_records_apart
        remedies = [MEMORIZATION_REMEDIES] if needs_remedy else []
        return [counted, compared, MEMORIZATION_LIMITS, *remedies]

    def _format_auc(self) -> str:
        return f"{self.auc:.2f} (95% interval {self.auc_low:.2f} to {self.auc_high:.2f})"


MEMORIZATION_METRICS = tuple(_PREFIX + field.name for field in fields(Memorization))
_COUNTS = tuple(name for name in MEMORIZATION_METRICS if "auc" not in name)
"""Their totals are sums over the participants."""
CHECKED_PARTICIPANTS = f"{_PREFIX}participants"


def describe_repeats(repeated: float, records: float) -> str:
    if not repeated:
        return f"repeats no passage of the {records:.0f} checked records"
    return f"repeats a passage of {repeated:.0f} of {records:.0f} checked records"


def add_memorization(evaluations: Iterable[Mapping[str, float]]) -> dict[str, float]:
    """The sums of the counts, and the mean AUC. A participant that holds back any figure is left
    out, because its records would otherwise seem to have no repeated passage."""
    whole = [metrics for metrics in evaluations if Memorization.from_metrics(metrics)]
    if not whole:
        return {}
    totals = {name: sum(metrics[name] for metrics in whole) for name in _COUNTS}
    auc = f"{_PREFIX}auc"
    return totals | {auc: sum(metrics[auc] for metrics in whole) / len(whole)}


def drop_memorization(metrics: Mapping[str, T]) -> dict[str, T]:
    """Only the metrics that say how good a model is."""
    return {name: value for name, value in metrics.items() if name not in MEMORIZATION_METRICS}
