"""Tests the values that fedtrain sends to MLflow and TensorBoard: names, limits, and when a round
is over.
"""

import re
from typing import Any

import pytest

from fedoperator.api.round import FederatedRound
from fedoperator.tracking import run_data, sync
from tests.support.tracking.rounds import Heard, a_round, a_training, at

MLFLOW = re.compile(r"^[\w.\- /:]{1,250}$", re.ASCII)
"""Names of metrics and parameters that MLflow accepts."""


def a_participant(name: str, state: str = "Accepted", **fields: Any) -> dict[str, Any]:
    return {"name": name, "state": state, **fields}


def test_the_training_metrics_are_weighted_as_the_updates_were() -> None:
    record = a_round(
        1,
        a_participant("p0", weight=0.75, samples=30, metrics={"loss": 1.0}),
        a_participant("p1", weight=0.25, samples=10, metrics={"loss": 3.0, "aux": 7.0}),
        a_participant("p2", "Rejected", samples=99, metrics={"loss": 1e9}, reason="NonFinite"),
        metrics={"accuracy": 0.5},
    )
    step = run_data.build_step(a_training(), record)
    assert step.values["train/loss"] == 1.5
    assert step.values["train/aux"] == 7.0
    assert step.values["global/accuracy"] == 0.5
    assert step.values["round/samples"] == 40
    assert step.values["round/seconds"] == 90
    assert (step.values["accepted/p1"], step.values["accepted/p2"]) == (1.0, 0.0)
    assert (step.values["round/accepted"], step.values["round/rejected"]) == (2.0, 1.0)
    assert step.tags == {"fedtrain.missing": "round 1: p2 (NonFinite)"}


def test_very_many_participants_have_no_values_of_their_own() -> None:
    def names(count: int) -> set[str]:
        everybody = [a_participant(f"p{n}", weight=1 / count, samples=1) for n in range(count)]
        return set(run_data.build_step(a_training(count), a_round(1, *everybody)).values)

    assert "samples/p9" in names(run_data.MAX_PARTICIPANTS)
    assert len(names(run_data.MAX_PARTICIPANTS)) > 3 * run_data.MAX_PARTICIPANTS
    assert len(names(run_data.MAX_PARTICIPANTS + 1)) < 20


def test_every_step_ends_with_the_value_that_makes_it_whole() -> None:
    unpublished = a_round(2, phase="Training", publishedAt=None)
    for record in (a_round(0), a_round(1, a_participant("p0", "Late")), unpublished):
        failed = a_training(status=at("Failed", 2))
        assert list(run_data.build_step(failed, record).values)[-1] == run_data.STEP_MARKER


def test_names_are_such_as_mlflow_takes() -> None:
    odd = {"lr": 0.1, "a/b c": {"é\n": [1, 2]}, "..": "x" * 9000, "": None, "deep": {"x": {"y": 1}}}
    training = a_training(parameters=odd)
    params = run_data.build_run(training).params
    for name, value in params.items():
        assert MLFLOW.match(name), name
        assert not name.startswith((".", "/"))
        assert len(value) <= run_data.MAX_TEXT
    assert params["parameters.deep.x.y"] == "1"
    assert params["parameters.a_b c.__"] == "[1, 2]"
    everything = a_round(
        1,
        a_participant("p0", weight=1.0, samples=1, seconds=2.0, metrics={"_x": 1.0}),
        metrics={"loss": 1.0},
        spread={"loss": {"worst": {"name": "p0", "value": 2}, "best": {"name": "p1", "value": 1}}},
        measured={"bytes": 5, "seconds": 1.0, "peakMemory": 7, "residual": 0.1},
        evaluation=[a_participant("p1", "Reported", metrics={"loss": 1.0})],
        personalized={
            "loss": {
                "before": 2,
                "after": 1,
                "worst": {"name": "p0", "value": 2},
                "best": {"name": "p0", "value": 2},
            }
        },
    )
    for name in run_data.build_step(training, everything).values:
        assert MLFLOW.match(name), name


@pytest.mark.promise
def test_a_tracker_gets_no_parameter_that_is_named_like_a_secret() -> None:
    training = a_training(parameters={"api_key": "s3cret", "hub": {"token": "s3cret", "rate": 7}})
    params = run_data.build_run(training).params
    assert params["parameters.hub.rate"] == "7"
    assert "s3cret" not in str(params)


def test_parameters_are_bounded_and_only_what_is_fixed() -> None:
    many = a_training(parameters={str(n): {str(m): m for m in range(50)} for n in range(50)})
    params = run_data.build_run(many).params
    assert len(params) == run_data.MAX_PARAMS
    names = set(run_data.build_run(a_training()).params)
    assert {"strategy.name", "aggregation.precision", "seed"} <= names
    assert not {n for n in names if n.startswith(("rounds", "quorum", "trainer", "exchange"))}
    assert not {n for n in names if n.startswith("aggregation")} - {"aggregation.precision"}


def test_a_round_is_over_when_its_model_is_published_and_measured() -> None:
    open_, done = a_participant("p0", "Running"), a_participant("p0", "Reported")
    measuring = a_training(evaluation={}, status=at("Training", 2))
    assert not run_data.is_final(measuring, a_round(2, phase="Aggregating"))
    assert not run_data.is_final(measuring, a_round(1)), "its evaluation has not begun"
    assert not run_data.is_final(measuring, a_round(1, evaluation=[open_]))
    assert run_data.is_final(measuring, a_round(1, evaluation=[done]))
    assert run_data.is_final(a_training(status=at("Training", 2)), a_round(1))


def test_an_evaluation_that_is_asked_for_later_holds_up_no_earlier_round() -> None:
    assert run_data.is_final(a_training(evaluation={}, status=at("Training", 9)), a_round(3))


def test_a_last_round_that_is_fine_tuned_is_over_with_the_training() -> None:
    tuned: dict[str, Any] = {"personalization": {"fineTune": {}}}
    last = a_round(5)
    assert not run_data.is_final(a_training(**tuned, status=at("Personalizing", 5)), last)
    assert run_data.is_final(a_training(**tuned, status=at("Succeeded", 5)), last)


def test_with_the_training_every_round_is_over() -> None:
    assert run_data.is_final(a_training(status=at("Failed", 2)), a_round(2, phase="Training"))


def test_rounds_go_in_order_and_one_that_is_not_over_holds_up_those_after_it() -> None:
    records = {0: a_round(0), 1: a_round(1), 2: a_round(2, phase="Training"), 3: a_round(3)}
    heard = Heard()
    where = sync.catch_up(a_training(status=at("Training", 2)), records.get, heard)
    assert (where, heard.numbers) == ("here", [0, 1])


def test_sent_and_deleted_rounds_are_not_read() -> None:
    asked = []

    def record_of(number: int) -> FederatedRound | None:
        asked.append(number)
        return a_round(number) if number > 7 else None

    heard = Heard(first=2)
    training = a_training(rounds=10, history=4, status=at("Succeeded", 10))
    sync.catch_up(training, record_of, heard)
    assert (asked, heard.numbers) == ([2, 7, 8, 9, 10], [8, 9, 10])  # 2 shows that it is gone


def test_the_rounds_that_a_local_run_keeps_beyond_its_history_are_sent() -> None:
    heard = Heard(first=2)
    sync.catch_up(a_training(rounds=6, history=2, status=at("Succeeded", 6)), a_round, heard)
    assert heard.numbers == [2, 3, 4, 5, 6]
