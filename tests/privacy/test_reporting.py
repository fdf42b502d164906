"""The operator, the report, the trackers and the command line show how much privacy (epsilon) each
participant has spent.
"""

import re

import pytest

from fedoperator.cli.commands import describe
from fedoperator.controller.metrics.collector import TrainingSnapshot
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.local import console
from fedoperator.report.pages import page
from fedoperator.tracking import run_data
from tests.support.reports import Page
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, with_a_budget

EVALUATOR = {"evaluation": {"evaluator": {"name": "registry"}, "every": 5}}


@pytest.fixture(scope="module")
def cluster() -> SimulatedCluster:
    """A training that stopped after round 2 of 9, because participant north has no privacy budget
    for round 3.
    """
    cluster = with_a_budget(a_cluster(2, rounds=9, **EVALUATOR), budget_attempts=4).in_round(1)
    cluster.ledger["north"] += 2
    return cluster.run_to_end()


def test_the_metric_has_the_epsilon_of_each_participant(cluster: SimulatedCluster) -> None:
    telemetry = OperatorMetrics()
    records = (cluster.round(2), cluster.round(3))
    telemetry.set_training(
        ("lab", "digits"), TrainingSnapshot(status=cluster.training.status, records=records)
    )
    series = r'^fedtrain_training_epsilon{.*participant="(\w+)".*} (\S+)$'
    found = dict(re.findall(series, telemetry.render().decode(), re.MULTILINE))
    assert found == {"north": "3.0", "south": "2.25"}


def test_the_report_has_the_epsilon_by_round_and_participant(cluster: SimulatedCluster) -> None:
    found = Page(page.render(cluster.training, list(cluster.rounds.values())))
    assert found.tables["table-update-epsilon"] == [
        ["round", "most spent", "north", "south"],
        ["1", "2.25", "2.25", "0.75"],
        ["2", "3.0", "3.0", "1.5"],
        ["3", "3.0", "", "2.25"],
    ]
    assert "Up to epsilon 3.00 of 3 spent per person" in found.words
    assert found.figures["curves"]["update-epsilon"]["limit"] == 3
    assert "stopped after round 2 of 9" in found.words
    assert found.figures["rounds"][1]["participants"][0]["epsilon"] == 2.25


def test_describe_names_who_has_no_budget_left(cluster: SimulatedCluster) -> None:
    records = sorted(cluster.rounds.values(), key=lambda record: record.spec.round)
    said = list(describe.summarize(cluster.training, records, "in lab", "digits", False))
    assert "Budget:      epsilon 3 per person at delta 1e-05" in said
    assert "Spent:       north 3.00, south 2.25" in said
    assert "Exhausted:   north (no longer invited)" in said


def describe_spending(cluster: SimulatedCluster) -> str:
    records = sorted(cluster.rounds.values(), key=lambda record: record.spec.round)
    said = describe.summarize(cluster.training, records, "in lab", "digits", False)
    (line,) = (line for line in said if line.startswith("Spent:"))
    return line.removeprefix("Spent:").strip()


@pytest.mark.promise
@pytest.mark.parametrize("retries", [0, 3])
def test_describe_says_that_a_failed_attempt_may_have_spent_something(retries: int) -> None:
    cluster = with_a_budget(a_cluster(2, retries=retries), budget_attempts=9).in_round(1)
    assert describe_spending(cluster) == "nothing reported"
    cluster.fail(cluster.task("north"))
    assert describe_spending(cluster.settle()) == "north may have spent something"


def test_describe_allows_for_the_count_of_a_sites_probe() -> None:
    members = [{"name": "north", "site": "north"}, {"name": "south", "scratch": {"claimName": "s"}}]
    privacy = {"budget": {"epsilon": 3, "delta": 1e-5}}
    cluster = a_cluster(members, quorum={"deadline": "1h"}, privacy=privacy)
    cluster.settle().succeed_all().settle()
    assert describe_spending(cluster) == "north may have spent something"


def test_a_run_ends_with_the_reason_and_the_model(cluster: SimulatedCluster, tmp_path) -> None:
    first, model, _, hint = console.format_result(cluster.training, tmp_path).splitlines()
    assert first.startswith("Succeeded: stopped after round 2 of 9: one more round would take")
    assert "accuracy 0.2" in first
    assert "/global/2/" in model
    assert "evaluations.jsonl" in hint


def test_trackers_get_a_round_once_it_may_no_longer_be_evaluated(cluster: SimulatedCluster) -> None:
    record = cluster.round(2)
    assert run_data.build_step(cluster.training, record).values["epsilon/north"] == 3.0
    assert run_data.build_run(cluster.training).params["privacy.budget.epsilon"] == "3.0"
    running = with_a_budget(a_cluster(2, rounds=9, **EVALUATOR), budget_attempts=9).in_round(2)
    assert not run_data.is_final(running.training, running.round(1))
    running.in_round(3)
    assert run_data.is_final(running.training, running.round(1))
