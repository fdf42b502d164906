"""The figures of `evaluation.memorization`, which travel as metrics, and the words for them."""

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, fields
from typing import Self


def format_passages_hint(flags: str = "") -> str:
    """Where to read the passages. `flags` select the site, if the reader's site is known."""
    command = f"fedtrain site passages {flags}".rstrip()
    return (
        f"A data owner can read the passages, including short ones, with `{command}` or on the "
        "participant's scratch volume."
    )


PASSAGES_FILE = "repeated-{}.txt"
"""In `ANSWERS_FOLDER`, for the model of each checked round."""
SAMPLE_FILE = "sample-{}.json"
"""The `SampleSource`, beside each `PASSAGES_FILE`."""
SAMPLE_CAVEAT = (
    "The check covers only a sample of the records, and short secrets such as names, dates and "
    "numbers often escape its count."
)
PASSAGES_HINT = format_passages_hint()
MEMORIZATION_CAVEAT = f"{SAMPLE_CAVEAT} {PASSAGES_HINT}"
"""Every view says this with a result, because a count of 0 would otherwise read as an all-clear."""
MEMORIZATION_LIMITS = (
    "The check does not cover paraphrases, prompts or images, so the model may reveal more than it "
    "finds. The other members of the training hold the model already, and can get the same out of "
    "it."
)
MEMORIZATION_REMEDIES = (
    "fedtrain does not stop the release of a model that repeats records or reveals which ones it "
    "was trained on, so the members must agree on a remedy: remove duplicates and identifiers and "
    "train again, train for fewer epochs, choose an earlier model that still exists, or train with "
    "a privacy budget."
)
_MEMBERSHIP_RISK = "whoever has a record and the model can guess whether it was trained on"
_PREFIX = "memorization_"


@dataclass(frozen=True, slots=True)
class SampleSource:
    """What a sample was drawn from. It is not a metric, because no consent lets it leave a site.

    Attributes:
        records: The number of the participant's training records, including copies.
    """

    records: int

    def to_json(self) -> str:
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Parse a `SAMPLE_FILE`, ignoring the fields of later versions. Raises ValueError."""
        try:
            records = json.loads(text)["records"]
        except (KeyError, TypeError, RecursionError) as error:
            raise ValueError(f"not the source of a sample: {error}") from error
        if type(records) is not int or not 0 < records < 2**53:
            raise ValueError("records must be a positive whole number")
        return cls(records)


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

    def summarize(self, total: int | None = None) -> str:
        """A phrase. Pass `total`, from `SampleSource`, only where the owner alone reads it."""
        counted = describe_repeats(self.repeated, self.records)
        if total is not None:
            counted += f" (you have {total:,})"
        summary = f"{counted}, AUC {self._format_auc()}"
        if self.tells_records_apart:
            return f"{summary}, so {_MEMBERSHIP_RISK}"
        return f"{summary}, but unfit" if self.unfit else summary

    def explain(self, total: int | None = None) -> list[str]:
        """Paragraphs for the owner, who has `total` training records if that is known."""
        counted = (
            f"Result: {describe_repeats(self.repeated, self.records)}. {SAMPLE_CAVEAT} So read the "
            "passages, whatever the count is."
        )
        source = "the records that were trained on"
        if not self.trained:
            source = "the training files, because it is not known which records were trained on"
        sampled = (
            f"The sample has {self._describe_sample(total)}. It was drawn from {source}, and "
            "favors duplicated text. A passage is text that the model repeats word for word when "
            "it is given what comes before."
        )
        meaning = "So the check cannot tell them apart."
        if self.tells_records_apart:
            meaning = f"So {_MEMBERSHIP_RISK}."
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
        return [counted, sampled, compared, MEMORIZATION_LIMITS, *remedies]

    def _describe_sample(self, total: int | None) -> str:
        whole = "records" if total is None else f"{total:,} records"
        return f"{self.records:,.0f} of your {whole}"

    def _format_auc(self) -> str:
        return f"{self.auc:.2f} (95% interval {self.auc_low:.2f} to {self.auc_high:.2f})"


MEMORIZATION_METRICS = tuple(_PREFIX + field.name for field in fields(Memorization))
_COUNTS = tuple(name for name in MEMORIZATION_METRICS if "auc" not in name)
"""Their totals are sums over the participants."""
CHECKED_PARTICIPANTS = f"{_PREFIX}participants"


def describe_repeats(repeated: float, records: float) -> str:
    """What was counted, which is less than what a model repeats. See `MEMORIZATION_CAVEAT`."""
    if not repeated:
        return f"no long passage counted in {records:,.0f} sampled records"
    return f"long passages counted in {repeated:,.0f} of {records:,.0f} sampled records"


def add_memorization(evaluations: Iterable[Mapping[str, float]]) -> dict[str, float]:
    """The sums of the counts, and the mean AUC. A participant that holds back any figure is left
    out, because its records would otherwise seem to have no repeated passage."""
    whole = [metrics for metrics in evaluations if Memorization.from_metrics(metrics)]
    if not whole:
        return {}
    totals = {name: sum(metrics[name] for metrics in whole) for name in _COUNTS}
    auc = f"{_PREFIX}auc"
    return totals | {auc: sum(metrics[auc] for metrics in whole) / len(whole)}
