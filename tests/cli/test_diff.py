"""Tests whether `fedtrain diff` calls the models of two trainings the same."""

import pytest

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import FederatedRound, RoundSpec
from fedoperator.api.round_status import RoundStatus
from fedoperator.cli import metric_columns
from fedoperator.cli.commands import diff


def a_side(digest: str) -> diff.Side:
    model = GlobalModel(round=1, path="1/global/1/1", digest=digest)
    spec = RoundSpec(training="digits", round=1, invited=["north"])
    record = FederatedRound(name="digits-00001", spec=spec, status=RoundStatus(global_model=model))
    return diff.Side({}, {1: record})


@pytest.mark.parametrize(
    ("one", "other", "same", "shown"),
    [
        ("blake3:12", "blake3:12", True, "same"),
        ("blake3:12", "blake3:34", False, "differs"),
        ("blake3:12", "sha256:34", None, "unknown"),
    ],
)
def test_models_are_compared_by_digests_of_one_algorithm(
    one: str, other: str, same: bool | None, shown: str
) -> None:
    (row,) = diff.compare_rounds(a_side(one), a_side(other))
    assert row["same"] is same
    assert diff._cells(row, [])[1] == shown


def test_it_says_when_a_mean_stands_beside_a_total_over_all_records(capsys) -> None:
    record = a_side("blake3:12").rounds[1].with_status(metrics={"f1": 0.5, "loss": 1.0})
    sides = [diff.Side({}, {1: one}) for one in (record, record.with_status(from_counts=["f1"]))]
    metric_columns.print_notes(["f1", "loss"], *(side.rounds.values() for side in sides))
    assert capsys.readouterr().out.splitlines() == [
        "f1: mean over participants in the first, over all records in the second",
        "loss: mean over participants",
    ]
    (row,) = diff.compare_rounds(*sides)
    assert (row["a"]["fromCounts"], row["b"]["fromCounts"]) == ([], ["f1"])
