"""The figures of `evaluation.memorization`, which travel as metrics, and the words for them."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields
from typing import Self, TypeVar

__all__ = [
    "CHECKED_PARTICIPANTS",
    "MEMORIZATION_COUNTS",
    "MEMORIZATION_LIMITS",
    "MEMORIZATION_METRICS",
    "MEMORIZATION_REMEDIES",
    "PASSAGES_FILE",
    "Memorization",
    "drop_memorization",
]

PASSAGES_FILE = "repeated-{}.txt"
"""In `ANSWERS_FOLDER`, for the model of each checked round."""
MEMORIZATION_LIMITS = (
    "The check covers a sample of the text that the model learned, and not prompts or images. "
    "Finding nothing does not show that the model keeps every record to itself. The other members "
    "of the training hold the model already."
)
MEMORIZATION_REMEDIES = (
    "Before the model is released, it helps to remove duplicates and identifiers and train again, "
    "to train for fewer epochs, to choose an earlier model that still exists, or to train with a "
    "privacy budget."
)
_PREFIX = "memorization_"

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Memorization:
    """What one participant has found for one model. Each field is a metric.

    Attributes:
        participants: Always 1, so that its sum says how many participants were checked.
        records: The number of distinct training records that were looked at.
        trained: How many of them the model is known to have been trained on: all or none.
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
        counted = f"repeats a passage of {self.repeated:.0f} of {self.records:.0f} checked records"
        return f"{counted}, AUC {self._format_auc()}" + (", but unfit" if self.unfit else "")

    def explain(self) -> list[str]:
        """Paragraphs for the owner of the records."""
        source = "the records that it was trained on"
        if not self.trained:
            source = "all training records, because it is not known which it was trained on"
        counted = (
            f"The model repeats a passage word for word from {self.repeated:.0f} of "
            f"{self.records:.0f} checked records, when it is given the text before that passage. "
            f"They were sampled from {source}, and include the most duplicated ones."
        )
        meaning = "The check cannot tell them apart."
        if self.tells_records_apart:
            meaning = "So whoever has a record and the model can guess whether it was trained on."
        if self.unfit:
            meaning = (
                "This comparison is unfit, because the base model already tells the two sets "
                "apart, so do not rely on the count either. Draw the test records at random."
            )
        compared = (
            f"Training records can be told from test records with an AUC of {self._format_auc()}, "
            f"where 0.5 is chance and 1 is certainty. {meaning}"
        )
        needs_remedy = self.repeated or self.tells_records_apart
        remedies = [MEMORIZATION_REMEDIES] if needs_remedy else []
        return [counted, compared, MEMORIZATION_LIMITS, *remedies]

    def _format_auc(self) -> str:
        return f"{self.auc:.2f} ({self.auc_low:.2f} to {self.auc_high:.2f})"


MEMORIZATION_METRICS = tuple(_PREFIX + field.name for field in fields(Memorization))
MEMORIZATION_COUNTS = tuple(name for name in MEMORIZATION_METRICS if "auc" not in name)
"""Their totals are sums over the participants."""
CHECKED_PARTICIPANTS = f"{_PREFIX}participants"


def drop_memorization(metrics: Mapping[str, T]) -> dict[str, T]:
    """Only the metrics that say how good a model is."""
    return {name: value for name, value in metrics.items() if name not in MEMORIZATION_METRICS}
