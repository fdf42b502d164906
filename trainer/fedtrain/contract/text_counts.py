"""Sums over generated answers, which add up over participants although chrF does not."""

import math
import operator
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Any, Self

from fedtrain.contract.label_counts import COUNT_LIMIT, parse_whole_count

ROUGE_METRICS = ("rouge1", "rouge2", "rougeL")
TEXT_METRICS = ("chrf", *ROUGE_METRICS, "accuracy", "loss", "perplexity")
TOOL_CALL_METRIC = "tool_call_accuracy"
"""SFT reports it beside the counts, if the test records have tool calls."""
VALID_JSON = "valid_json"
FIELD_F1 = "field_f1"
WORST_FIELD_F1 = "worst_field_f1"
JSON_METRICS = (VALID_JSON, FIELD_F1, WORST_FIELD_F1)
"""SFT reports them beside the counts, if all expected answers are JSON objects."""
CHRF_ORDERS = 6
ANSWERS_FOLDER = "answers"
"""In a participant's folder on its scratch volume, with samples of what was scored."""

_TOTALS = ("records", "correct", "tokens")
_NGRAMS = ("predicted", "expected", "matching")
_LARGEST_EXPONENT = 690


@dataclass(frozen=True, slots=True, kw_only=True)
class TextCounts:
    """How close a model came to the expected answers. It holds only numbers, and always equally
    many. Invalid ones raise ValueError, which quotes none of them.

    Attributes:
        records, correct: The number of records, and of those that were right in every token.
        tokens: The number of tokens in the expected answers.
        loss: The sum of those tokens' losses, or None if the model has diverged.
        rouge: For each of `ROUGE_METRICS`, the sum of the records' F1 scores.
        predicted, expected, matching: The numbers of character n-grams, for n from 1 to 6.
    """

    records: int
    correct: int
    tokens: int
    loss: float | None
    rouge: Sequence[float]
    predicted: Sequence[int]
    expected: Sequence[int]
    matching: Sequence[int]

    def __post_init__(self) -> None:
        for name in _TOTALS:
            object.__setattr__(self, name, parse_whole_count(name, getattr(self, name)))
        for name in _NGRAMS:
            column = tuple(parse_whole_count(name, n) for n in getattr(self, name))
            if len(column) != CHRF_ORDERS:
                raise ValueError(f"{name} must have {CHRF_ORDERS} numbers")
            object.__setattr__(self, name, column)
        object.__setattr__(self, "rouge", tuple(self.rouge))
        if len(self.rouge) != len(ROUGE_METRICS):
            raise ValueError(f"rouge must have {len(ROUGE_METRICS)} numbers")
        if not all(_is_within(value, self.records) for value in (self.correct, *self.rouge)):
            raise ValueError("correct and rouge must be between 0 and records")
        if self.loss is not None and not _is_within(self.loss, COUNT_LIMIT):
            raise ValueError("loss must be between 0 and 2**53")
        most = map(min, self.predicted, self.expected, strict=True)
        if any(map(operator.gt, self.matching, most, strict=True)):
            raise ValueError("matching must not be more than predicted or expected")

    def __add__(self, other: Self) -> Self:
        """The counts for the records of both."""
        sums = {name: getattr(self, name) + getattr(other, name) for name in _TOTALS}
        for name in ("rouge", *_NGRAMS):
            sums[name] = list(
                map(operator.add, getattr(self, name), getattr(other, name), strict=True)
            )
        loss = None if self.loss is None or other.loss is None else self.loss + other.loss
        return type(self)(loss=loss, **sums)

    def compute_scores(self) -> dict[str, float]:
        """Return those of `TEXT_METRICS` that are finite."""
        if not self.records:
            return {}
        sums = zip((*ROUGE_METRICS, "accuracy"), (*self.rouge, self.correct), strict=True)
        scores = {"chrf": self._compute_chrf()} | {name: n / self.records for name, n in sums}
        if self.loss is not None and self.tokens:
            scores["loss"] = loss = self.loss / self.tokens
            if loss < _LARGEST_EXPONENT:
                scores["perplexity"] = math.exp(loss)
        return scores

    def _compute_chrf(self) -> float:
        """chrF with β = 2 (Popović 2015): 100 · 5PR / (4P + R). As in sacreBLEU, precision P and
        recall R are means over the orders that both sides have."""
        rows = zip(self.matching, self.predicted, self.expected, strict=True)
        shares = [(both / said, both / wanted) for both, said, wanted in rows if said and wanted]
        if not any(self.matching):
            return 0.0
        precision, recall = map(fmean, zip(*shares, strict=True))
        return 500 * precision * recall / (4 * precision + recall)


def _is_within(value: Any, most: int) -> bool:
    return type(value) in (int, float) and 0 <= value <= most
