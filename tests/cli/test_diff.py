"""Tests how `fedtrain diff` compares the models and the scores of trainings."""

import json
import re

import pytest

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import FederatedRound, RoundSpec
from fedoperator.api.round_status import RoundStatus
from fedoperator.cli import metric_columns
from fedoperator.cli.commands import diff
from fedoperator.cli.main import build_parser, main
from fedoperator.runtime.run_directory import RunDir
from fedoperator.verdicts import score_table
from fedoperator.verdicts.result import Result
from fedoperator.verdicts.score_table import Scores
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster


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


def train(out, small=0.5, records=(900, 100), **spec):
    """A finished run, in which `large` scores 0.9 and `small` as given."""
    scores = {"large": (0.9, records[0]), "small": (small, records[1])}
    members = [{"name": name} for name in scores]
    cluster = a_cluster(members, **{"rounds": 1, "evaluation": {}} | spec).settle()
    while tasks := cluster.active_tasks():
        for task in tasks:
            reported = {}
            if task.role is Role.EVALUATE:
                accuracy, samples = scores[task.participant]
                reported = {"metrics": {"accuracy": accuracy}, "samples": samples}
            cluster.succeed(task, **reported)
        cluster.settle()
    with (folder := RunDir(out)).lock():
        folder.write_training(cluster.training)
        folder.write_status(cluster.training.status)
        for record in cluster.rounds.values():
            folder.write_round(record, cluster.training)
    return str(out)


def read_rows(printed):
    return [re.split("  +", line) for line in printed.splitlines()]


def test_every_run_has_a_column_and_is_weighted_by_test_records(tmp_path, capsys):
    runs = [
        train(tmp_path / "a", weight={"by": "Samples", "max": 100}),
        train(tmp_path / "b", weight={"by": "Uniform"}),
        train(tmp_path / "c", small=1.0),
    ]
    assert main(["diff", *runs]) == diff.EXIT_DIFFERENT
    rows = read_rows(printed := capsys.readouterr().out)
    assert ["large", "900", "0.9", "0.9", "0.9"] in rows
    assert ["small", "100", "0.5", "0.5", "1"] in rows
    assert ["(mean over participants, by test records)", "0.86", "0.86", "0.91"] in rows
    assert "A → B: spec.weight.by: Samples → Uniform" in printed
    assert main(["diff", *runs, "-o", "json"]) == diff.EXIT_DIFFERENT
    found = json.loads(capsys.readouterr().out)["runs"][2]["participants"]["small"]
    assert found == {"metrics": {"accuracy": 1.0}, "records": 100, "checksum": None}
    assert main(["diff", *runs[:1] * 3]) == 0


def test_one_run_is_not_called_equal_to_nothing():
    with pytest.raises(SystemExit):
        build_parser().parse_args(["diff", "a"])


@pytest.mark.parametrize("words", ["a -n team b", "a --all b", "--all a b", "a b -o json"])
def test_a_flag_may_stand_between_two_runs(words):
    assert build_parser().parse_args(["diff", *words.split()]).runs == ["a", "b"]


def test_scores_outlast_their_round_and_other_test_records_are_named(tmp_path, capsys):
    first = train(tmp_path / "a", evaluation={"baselines": ["Initial"]})
    for file in (tmp_path / "a/rounds").iterdir():
        file.unlink()
    main(["diff", first, train(tmp_path / "b", records=(800, 200))])
    printed = capsys.readouterr().out
    assert ["small", "100 / 200", "0.5", "0.5"] in read_rows(printed)
    assert "different records (900 and 800 at large)" in printed


@pytest.mark.parametrize(
    ("second", "counted", "values", "basis"),
    [
        ({"a": 30, "b": 10}, ["f1"], [0.7, 0.7], "over all records"),
        ({"a": 30, "b": None}, [], [0.5, 0.5], "unweighted mean over participants"),
        ({"a": 30}, ["f1"], [1, 1], "mean over participants, by test records, of complete rows"),
        ({}, [], [0.75, None], "mean over participants, by test records"),
    ],
)
def test_totals_are_of_the_same_participants_and_the_same_kind(second, counted, values, basis):
    columns = [
        {name: Scores({"f1": float(name == "a")}, count) for name, count in records.items()}
        for records in ({"a": 30, "b": 10}, second)
    ]
    model = GlobalModel(round=1, path="1/global/1/1", digest="blake3:12")
    first = Result(round=1, model=model, metrics={"f1": 0.7}, from_counts=["f1"])
    totals = score_table.compute_totals("f1", columns, [first, first.replace(from_counts=counted)])
    assert totals == score_table.Totals(values, basis)


def test_a_manifest_that_cannot_be_reached_is_reported_with_the_cause(capsys) -> None:
    name = "a" * 300 + ".yaml"  # Unlike a closed folder, this also stops root.
    assert main(["diff", name, name]) != 0
    assert "too long" in capsys.readouterr().err
