"""Counts of right and wrong predictions, which add up over participants although F1 does not."""

import operator
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Literal, Self, get_args

LabelKind = Literal["single_label", "multi_label", "entities"]

LABELS_LIMIT = 10_000
COUNT_LIMIT = 2**53
LABEL_LENGTH_LIMIT = 256

LABEL_METRICS = ("accuracy", "precision", "recall", "micro_f1", "macro_f1")

_COLUMNS = ("true_positives", "false_positives", "false_negatives")


@dataclass(frozen=True, slots=True, kw_only=True)
class LabelCounts:
    """How often a model was right and wrong about each label.

        def evaluate(model):
            counts = LabelCounts.from_predictions(true, predicted, labels)
            return {"counts": counts, "samples": len(true)}

    Return it from `evaluate` under the key `"counts"`. The training's `accuracy`, `precision`,
    `recall`, `micro_f1` and `macro_f1` are then computed from the sums over all participants.
    Invalid counts raise ValueError.

    Attributes:
        labels: Up to 10,000 names, which must be the same at all participants, in any order.
        true_positives: For each label, how often it was predicted correctly.
        false_positives: For each label, how often it was predicted wrongly.
        false_negatives: For each label, how often it was missed.
        correct: The number of records that were entirely right, or None for no accuracy.
        total: The number of records, or None for no accuracy.
        kind: `"single_label"` if each record has exactly one label, `"multi_label"` if it has a
            set of labels, or `"entities"` for anything else that is found, such as spans of text.
    """

    labels: Sequence[str]
    true_positives: Sequence[int]
    false_positives: Sequence[int]
    false_negatives: Sequence[int]
    correct: int | None = None
    total: int | None = None
    kind: LabelKind = "entities"

    def __post_init__(self) -> None:
        # The errors quote no label and no number, because they may leave a site.
        object.__setattr__(self, "labels", _parse_labels(self.labels))
        for name in _COLUMNS:
            column = tuple(parse_whole_count(name, n) for n in _as_list(name, getattr(self, name)))
            if len(column) != len(self.labels):
                raise ValueError(f"{name} must have one number for each label")
            object.__setattr__(self, name, column)
        if self.correct is not None or self.total is not None:
            correct, total = (parse_whole_count(n, getattr(self, n)) for n in ("correct", "total"))
            if correct > total:
                raise ValueError("correct must not be more than total")
            object.__setattr__(self, "correct", correct)
            object.__setattr__(self, "total", total)
        if self.kind not in get_args(LabelKind):
            raise ValueError(f"kind must be one of {', '.join(get_args(LabelKind))}")

    @classmethod
    def from_predictions(
        cls, true: Iterable[Any], predicted: Iterable[Any], labels: Iterable[str] | int
    ) -> Self:
        """Count the predictions for some records, given as lists, arrays or tensors.

        Args:
            true: Each record's label, as a name or a number. With several labels a record, each
                record's row of zeros and ones, as in scikit-learn, or its set of labels.
            predicted: The model's predictions, in the same form.
            labels: The names of all labels in the order of their numbers, including those that do
                not occur at this participant, or else the number of labels.
        """
        truths, guesses = _as_list("true", true), _as_list("predicted", predicted)
        if len(truths) != len(guesses):
            raise ValueError("true and predicted must have the same number of records")
        names = _parse_labels(map(str, range(labels)) if isinstance(labels, int) else labels)
        records = [_as_python(record) for record in (*truths, *guesses)]
        several = {isinstance(record, list | tuple | set | frozenset) for record in records}
        if len(several) > 1:
            raise ValueError("true and predicted must both have one label a record, or several")
        sets = [_name_labels(record, names) for record in records]
        if not set().union(*sets) <= set(names):
            raise ValueError("true or predicted has a label that is not in labels")
        pairs = list(zip(sets[: len(truths)], sets[len(truths) :], strict=True))
        right = Counter(name for truth, guess in pairs for name in truth & guess)
        wrong = Counter(name for truth, guess in pairs for name in guess - truth)
        missed = Counter(name for truth, guess in pairs for name in truth - guess)
        return cls(
            labels=names,
            true_positives=[right[name] for name in names],
            false_positives=[wrong[name] for name in names],
            false_negatives=[missed[name] for name in names],
            correct=sum(truth == guess for truth, guess in pairs),
            total=len(pairs),
            kind="multi_label" if True in several else "single_label",
        )

    def __add__(self, other: Self) -> Self:
        """The counts for the records of both. Raises ValueError unless they are alike."""
        if set(self.labels) != set(other.labels):
            raise ValueError("counts must have the same labels")
        if self.kind != other.kind or (self.total is None) != (other.total is None):
            raise ValueError("counts must have the same kind, and all or none must have a total")
        sums: dict[str, Any] = {}
        for name in _COLUMNS:
            column = dict.fromkeys(self.labels, 0)
            for counts in (self, other):
                for label, count in zip(counts.labels, getattr(counts, name), strict=True):
                    column[label] += count
            sums[name] = list(column.values())
        if self.total is not None:
            sums |= {n: getattr(self, n) + getattr(other, n) for n in ("correct", "total")}
        return type(self)(labels=self.labels, kind=self.kind, **sums)

    def compute_scores(self) -> dict[str, float]:
        """Return `accuracy`, `precision`, `recall`, `micro_f1` and `macro_f1`.

        They equal scikit-learn's and seqeval's, and a ratio of 0 to 0 is 0. Precision and recall
        are micro averages, except with a single label, where those would only repeat the accuracy
        and the macro averages are used. A label that is neither true nor predicted for any record
        is left out of a macro average, except with several labels a record, where it counts as 0.
        """
        columns = self.true_positives, self.false_positives, self.false_negatives
        rows = [r for r in zip(*columns, strict=True) if any(r) or self.kind == "multi_label"]
        micro = score_label(*map(sum, columns))
        each = [score_label(*row) for row in rows]
        macro = [_divide(sum(scores[i] for scores in each), len(each)) for i in range(3)]
        precision, recall, _ = macro if self.kind == "single_label" else micro
        accuracy = {"accuracy": (self.correct or 0) / self.total} if self.total else {}
        f1 = {"micro_f1": micro[2], "macro_f1": macro[2]}
        return {**accuracy, "precision": precision, "recall": recall, **f1}


def score_label(right: int, wrong: int, missed: int) -> tuple[float, float, float]:
    """Precision, recall and F1."""
    f1 = _divide(2 * right, 2 * right + wrong + missed)
    return _divide(right, right + wrong), _divide(right, right + missed), f1


def _divide(part: float, whole: int) -> float:
    return part / whole if whole else 0.0


def _as_python(value: Any) -> Any:
    """Turn an array, a tensor or one of their elements into lists and numbers."""
    return value.tolist() if hasattr(value, "tolist") else value


def _as_list(name: str, values: Any) -> list[Any]:
    values = _as_python(values)
    if isinstance(values, str | bytes | dict | set) or not isinstance(values, Iterable):
        raise ValueError(f"{name} must be a list")
    return list(values)


def _parse_labels(labels: Any) -> tuple[str, ...]:
    names = tuple(_as_list("labels", labels))
    if len(names) > LABELS_LIMIT:
        raise ValueError(f"labels must have at most {LABELS_LIMIT:,} names")
    if not all(isinstance(name, str) and len(name) <= LABEL_LENGTH_LIMIT for name in names):
        raise ValueError(f"labels must be texts of at most {LABEL_LENGTH_LIMIT} characters")
    if len(set(names)) < len(names):
        raise ValueError("labels must not have the same name twice")
    return names


def parse_whole_count(name: str, value: Any) -> int:
    count = _as_whole(value)
    if count is None or isinstance(value, bool) or not 0 <= count < COUNT_LIMIT:
        raise ValueError(f"{name} takes only whole numbers from 0 and below 2**53")
    return count


def _as_whole(value: Any) -> int | None:
    value = _as_python(value)
    if isinstance(value, float):
        return int(value) if value.is_integer() else None
    return operator.index(value) if isinstance(value, int) else None


def _is_row(record: Any) -> bool:
    """Whether a record is a list of zeros and ones, rather than a label or a set of labels."""
    return isinstance(record, list | tuple) and bool(record) and not isinstance(record[0], str)


def _name_labels(record: Any, names: Sequence[str]) -> set[str]:
    """The names of one record's labels."""
    if _is_row(record):
        if len(record) != len(names) or any(v not in (0, 1) for v in record):
            raise ValueError("a row must have a 0 or a 1 for each label; pass numbers as a set")
        return {name for name, is_set in zip(names, record, strict=True) if is_set}
    labels = record if isinstance(record, list | tuple | set | frozenset) else [record]
    return {_name_label(label, names) for label in labels}


def _name_label(label: Any, names: Sequence[str]) -> str:
    if isinstance(label, str):
        return label
    number = _as_whole(label)
    if number is None:
        raise ValueError("a label must be a name or a whole number; pass labels, not scores")
    if not 0 <= number < len(names):
        raise ValueError("true or predicted has a number that is not a position in labels")
    return names[number]
