"""Scores from summed counts equal those of scikit-learn and seqeval on all records together."""

import functools
import operator
from typing import Any

import numpy as np
import pytest

from fedtrain import LabelCounts
from fedtrain.participant.submit_checks import parse_evaluation

NAMES = [f"intent {number}" for number in range(77)]
SHARES = (slice(0, 7), slice(7, 60), slice(60, None))


def add_shares(true: Any, predicted: Any, labels: list[str] | int) -> LabelCounts:
    parts = [LabelCounts.from_predictions(true[s], predicted[s], labels) for s in SHARES]
    return functools.reduce(operator.add, parts)


def score_with_sklearn(true: Any, predicted: Any, average: str) -> dict[str, float]:
    from sklearn import metrics

    return {
        "accuracy": metrics.accuracy_score(true, predicted),
        "precision": metrics.precision_score(true, predicted, average=average, zero_division=0),
        "recall": metrics.recall_score(true, predicted, average=average, zero_division=0),
        "micro_f1": metrics.f1_score(true, predicted, average="micro", zero_division=0),
        "macro_f1": metrics.f1_score(true, predicted, average="macro", zero_division=0),
    }


@pytest.mark.thorough
@pytest.mark.parametrize("labels", [NAMES, 77])
def test_one_label_a_record_leaves_out_labels_that_occur_nowhere(labels: list[str] | int) -> None:
    random = np.random.default_rng(0)
    true = random.integers(0, 60, 300)  # 60 to 69 are only predicted, and 70 to 76 occur nowhere
    predicted = np.where(random.random(300) < 0.6, true, random.integers(5, 70, 300))
    scores = add_shares(true, predicted, labels).compute_scores()
    assert scores == pytest.approx(score_with_sklearn(true, predicted, "macro"), abs=1e-12)


@pytest.mark.thorough
@pytest.mark.parametrize("form", ["rows", "names", "numbers"])
def test_several_labels_a_record_count_a_label_that_occurs_nowhere_as_zero(form: str) -> None:
    random = np.random.default_rng(1)
    true = random.random((300, 77)) < 0.03
    predicted = true ^ (random.random((300, 77)) < 0.01)
    true[:, 70:] = predicted[:, 70:] = False
    given: list[Any] = [true.astype(np.float32), predicted]
    if form == "names":
        given = [[[NAMES[n] for n in np.flatnonzero(row)] for row in rows] for rows in given]
    if form == "numbers":
        given = [[set(np.flatnonzero(row)) for row in rows] for rows in given]
    scores = add_shares(given[0], given[1], NAMES).compute_scores()
    assert scores == pytest.approx(score_with_sklearn(true, predicted, "micro"), abs=1e-12)


@pytest.mark.thorough
def test_entities_have_the_scores_of_seqeval() -> None:
    from seqeval import metrics

    true = [["B-DRUG", "I-DRUG", "O", "B-NAME"], ["B-DRUG", "O", "B-DRUG", "B-NAME"]]
    predicted = [["B-DRUG", "O", "O", "B-NAME"], ["B-DRUG", "B-DATE", "B-DRUG", "O"]]
    counts = LabelCounts(
        labels=["DRUG", "NAME", "DATE", "PLACE"],
        true_positives=[2, 1, 0, 0],
        false_positives=[1, 0, 1, 0],
        false_negatives=[1, 1, 0, 0],
    )
    assert counts.compute_scores() == pytest.approx(
        {
            "precision": metrics.precision_score(true, predicted),
            "recall": metrics.recall_score(true, predicted),
            "micro_f1": metrics.f1_score(true, predicted),
            "macro_f1": metrics.f1_score(true, predicted, average="macro", zero_division=0),
        }
    )


def some_counts(**changes: Any) -> LabelCounts:
    columns = {"true_positives": [3, 1], "false_positives": [0, 1], "false_negatives": [1, 0]}
    return LabelCounts(**{"labels": ["a", "b"], **columns, **changes})


@pytest.mark.parametrize(
    ("field", "value"),
    [
        *[("labels", v) for v in ("ab", ["a", "a"], [0, 1], ["a", "b" * 257], {0: "a", 1: "b"})],
        ("labels", [str(number) for number in range(10_001)]),
        *[("true_positives", [1, v]) for v in (-1, 0.5, 2**53, True, "1", None, float("nan"))],
        ("false_positives", [1]),
        ("false_negatives", None),
        ("kind", "binary"),
    ],
)
def test_invalid_counts_are_refused_with_the_field(field: str, value: Any) -> None:
    with pytest.raises(ValueError, match=f"^{field} "):
        some_counts(**{field: value})


@pytest.mark.parametrize(("correct", "total"), [(3, None), (None, 3), (4, 3)])
def test_an_accuracy_needs_both_its_numbers(correct: int | None, total: int | None) -> None:
    with pytest.raises(ValueError, match=r"correct|total"):
        some_counts(correct=correct, total=total)


@pytest.mark.parametrize(
    ("true", "predicted", "why"),
    [
        ([0, 1], [0], "same number"),
        ([0, 1], [0.2, 0.9], "not scores"),
        ([0, 1], [[0.2, 0.8], [0.9, 0.1]], "both"),
        ([0, -100], [0, 1], "position"),
        (["a", "c"], ["a", "b"], "not in labels"),
        ([[0, 1]], [[0.2, 0.8]], "a 0 or a 1"),
        ([[0, 1]], [[1]], "a 0 or a 1"),
    ],
)
def test_predictions_that_are_not_labels_are_refused(true: Any, predicted: Any, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        LabelCounts.from_predictions(true, predicted, ["a", "b"])


def test_counts_are_added_by_name_in_any_order() -> None:
    assert (some_counts() + some_counts(labels=["b", "a"])).true_positives == (4, 4)


@pytest.mark.parametrize(
    "changes", [{"kind": "multi_label"}, {"labels": ["a", "B"]}, {"correct": 1, "total": 2}]
)
def test_unlike_counts_do_not_add_up(changes: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="counts must have the same"):
        some_counts() + some_counts(**changes)


def test_counts_give_the_participant_its_own_scores() -> None:
    counts = LabelCounts.from_predictions(["a", "a", "a", "b"], ["a", "a", "b", "b"], ["a", "b"])
    metrics, samples = parse_evaluation({"loss": 2, "accuracy": 0, "counts": counts, "samples": 4})
    assert (metrics, samples) == ({"loss": 2, **counts.compute_scores()}, 4)
    assert metrics["accuracy"] == 0.75
