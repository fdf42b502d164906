"""Totals come from counts if everyone sends some; any other total says that it is a mean."""

import math
from typing import Any

import pytest

from fedoperator.api.round_status import RoundStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.local import console
from fedoperator.report.data import curves
from fedoperator.report.text import baselines_table
from fedoperator.rounds.attempts import size_limit
from fedoperator.rounds.attempts.result_parsing import mean_metrics
from fedoperator.rounds.observed import Failure
from fedoperator.rounds.scores.totals import Totals
from fedoperator.tracking import run_data
from fedtrain.contract import TEXT_METRICS, Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, with_a_budget

BASELINES = {"baselines": ["Initial", "Alone"]}


def counting(make: Any = a_cluster, **changes: Any) -> SimulatedCluster:
    """Each participant has a macro F1 of 0.5, and all their records together have 0.9."""
    cluster: SimulatedCluster = make(**{"evaluation": {}, **changes})
    cluster.counting = {"north", "south", "east"}
    return cluster


def until(cluster: SimulatedCluster, role: Role, number: int) -> SimulatedCluster:
    for _ in range(99):
        if any(key.round == number for key in cluster.settle().active_tasks(role)):
            return cluster
        cluster.succeed_all()
    raise AssertionError(f"round {number} has no task {role}")


def finish_scoring(cluster: SimulatedCluster, number: int, **result: Any) -> None:
    (key,) = until(cluster, Role.SCORE, number).active_tasks(Role.SCORE)
    cluster.succeed(key, **result)


def list_warnings(cluster: SimulatedCluster) -> list[str]:
    return [event.message for event in cluster.events if event.reason == "CountsUnusable"]


def total_row(cluster: SimulatedCluster) -> tuple[str, ...]:
    table = baselines_table.tabulate(cluster.training)
    assert table is not None
    return [row[1:] for row in table.rows if row[0] == "macro_f1"][-1]


@pytest.mark.thorough
@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
def test_every_total_comes_from_counts(make: Any) -> None:
    spec = {"evaluation": BASELINES, "personalization": {"fineTune": {}}}
    cluster = counting(make, rounds=4, history=2, **spec).run_to_end()
    status = cluster.training.status
    assert (status.metrics["macro_f1"], status.from_counts) == (0.9, ["accuracy", "macro_f1"])
    assert status.spread["macro_f1"].best.value == 0.5
    tuned = status.personalized["macro_f1"]
    assert (tuned.before, tuned.after, tuned.from_counts) == (0.8, 0.9, True)
    assert total_row(cluster) == ("(over all records)", "0.9", "0.9", "0.9")
    assert not list_warnings(cluster)
    has_jobs = any(key.role is Role.SCORE for key in cluster.created)
    assert has_jobs == (make is a_cluster), "the hub needs no Job"


def test_nothing_is_shown_or_decided_before_the_counts_are_added() -> None:
    cluster = until(counting(stop={"metric": "macro_f1", "target": 0.8}), Role.SCORE, 1)
    assert (cluster.training.status.phase, cluster.round(1).status.metrics) == ("Evaluating", {})
    assert not console.is_round_complete(cluster.round(1))
    assert not run_data.is_final(cluster.training, cluster.round(1))
    assert cluster.run_to_end().training.status.message.startswith("1 round published; spec.stop")
    assert not [event for event in cluster.events if event.warning]
    values = run_data.build_step(cluster.training, cluster.round(1)).values
    assert values["global/macro_f1"] == values["all-records/macro_f1"] == 0.9


def test_without_counts_from_one_participant_the_total_is_a_mean_with_a_warning() -> None:
    cluster = counting(rounds=1)
    cluster.counting.remove("south")
    status = cluster.run_to_end().training.status
    assert (status.metrics["macro_f1"], status.from_counts) == (0.5, [])
    assert "macro_f1 0.5 (mean over participants)" in console.format_success(cluster.training)
    (warning,) = list_warnings(cluster)
    assert "no counts came from south" in warning


def test_a_failed_evaluator_is_left_out_and_the_baselines_compare_the_same_participants() -> None:
    cluster = until(counting(rounds=2, evaluation=BASELINES), Role.EVALUATE, 2)
    cluster.fail(cluster.task("south", Role.EVALUATE), Failure.DATA)
    (key,) = until(cluster, Role.SCORE, 2).active_tasks(Role.SCORE)
    assert cluster.workloads[key].task.candidates == (("east", 1), ("north", 1))
    assert cluster.run_to_end().training.status.metrics["macro_f1"] == 0.9
    assert total_row(cluster) == ("(mean over participants)", "0.5", "0.5", "0.5")


@pytest.mark.parametrize("by", ["Samples", "Uniform"])
def test_the_table_says_if_its_means_are_weighted(by: str) -> None:
    cluster = counting(rounds=1, evaluation=BASELINES, weight={"by": by})
    until(cluster, Role.EVALUATE, 1).fail(cluster.task("south", Role.EVALUATE), Failure.DATA)
    table = baselines_table.tabulate(cluster.run_to_end().training)
    assert any("weighted" in note for note in table.notes) == (by == "Samples")


def test_the_initial_total_is_not_compared_once_one_of_its_participants_is_removed() -> None:
    cluster = counting(rounds=5, evaluation=BASELINES).in_round(4)
    cluster.edit_spec(participants=[{"name": "north"}, {"name": "east"}])
    assert total_row(cluster.run_to_end())[0] == "(mean over participants)"


def test_a_round_with_invalid_counts_has_a_mean_that_does_not_displace_the_best_model() -> None:
    stop = {"metric": "macro_f1", "patience": 1}
    cluster = counting(rounds=5, stop=stop, keep={"best": 1})
    finish_scoring(cluster, 1, metrics={"macro_f1": 0.4})
    (key,) = until(cluster, Role.SCORE, 2).active_tasks(Role.SCORE)
    cluster.fail(key, Failure.DATA, "CountsInvalid")
    status = cluster.settle().training.status
    assert (status.metrics["macro_f1"], status.from_counts) == (0.5, [])
    assert (status.best.round, status.since_best, status.kept[0].round) == (1, 0, 1)
    assert len(list_warnings(cluster)) == 1
    status = cluster.run_to_end().training.status
    assert (status.best.round, status.round) == (3, 4)
    plots, _ = curves.metric_curves(cluster.training.spec, [cluster.round(1), cluster.round(2)], {})
    assert plots[0].title.endswith("over all records, but mean over participants in some rounds")


def test_a_training_that_only_evaluates_waits_for_its_totals() -> None:
    status = counting(rounds=0).run_to_end().training.status
    assert (status.phase, status.metrics["macro_f1"]) == ("Succeeded", 0.9)


@pytest.mark.promise
def test_counts_are_ignored_with_a_privacy_budget() -> None:
    cluster = with_a_budget(counting(rounds=1), budget_attempts=9).run_to_end()
    assert [task.state for task in cluster.round(1).status.evaluation] == ["Reported"] * 3
    assert (cluster.round(1).status.scoring, cluster.training.status.metrics) == ([], {})


def test_a_round_with_a_thousand_evaluators_keeps_all_scores() -> None:
    cluster = counting(rounds=1).run_to_end()
    rnd = cluster.round(1)
    many = [rnd.status.evaluation[0].replace(name=f"site-{number}") for number in range(1000)]
    cut = size_limit.truncate_round(cluster.training.spec, rnd.with_status(evaluation=many)).status
    assert (len(cut.evaluation[0].metrics), cut.evaluation[0].counts) == (1, True)
    assert cut.scoring == rnd.status.scoring


def test_a_released_status_shows_means_unless_it_has_one_evaluator() -> None:
    stored = {"metrics": {"macro_f1": 0.47}, "evaluation": [{"name": "a"}, {"name": "b"}]}
    status = RoundStatus.model_validate(stored)
    assert Totals.from_round(status).format() == "macro_f1 0.47 (mean over participants)"
    assert (
        Totals.from_round(status.replace(evaluation=status.evaluation[:1])).format()
        == "macro_f1 0.47"
    )


@pytest.mark.parametrize("name", ["perplexity", "val/ppl"])
def test_without_counts_the_total_perplexity_is_that_of_the_total_loss(name: str) -> None:
    spec = a_cluster().training.spec
    tasks = [
        TaskStatus(name=who, state="Reported", samples=n, metrics={"loss": n, name: math.exp(n)})
        for who, n in (("north", 1), ("south", 3))
    ]
    assert mean_metrics(spec, tasks) == pytest.approx({"loss": 2.5, name: math.exp(2.5)})
    impossible = [task.replace(metrics={name: -1.0}) for task in tasks]
    assert mean_metrics(spec, impossible) == {name: -1}


def test_scores_of_generated_text_replace_the_means() -> None:
    cluster, scores = counting(rounds=1), dict.fromkeys(TEXT_METRICS, 0.75)
    finish_scoring(cluster, 1, metrics=scores)
    status = cluster.run_to_end().training.status
    assert {name: status.metrics[name] for name in status.from_counts} == scores
