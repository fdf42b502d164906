"""The operator compares the global model with the initial model and with training alone."""

from typing import Any

import pytest

from fedoperator.api.status import FetchedModel
from fedoperator.cli.commands import describe
from fedoperator.report.pages import page
from fedoperator.report.text import baselines_table
from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import SimulatedCluster, a_cluster

BOTH = {"baselines": ["Initial", "Alone"]}


def until_alone(cluster: SimulatedCluster) -> SimulatedCluster:
    for _ in range(99):
        if cluster.settle().active_tasks(Role.ALONE):
            return cluster
        cluster.succeed_all()
    raise AssertionError("nobody trains alone")


def training_alone(**changes: Any) -> SimulatedCluster:
    return until_alone(a_cluster(**{"rounds": 2, "evaluation": BOTH, **changes}))


def scores(cluster: SimulatedCluster) -> dict[str, tuple[float | None, ...]]:
    """(initial, alone, together) of each participant's accuracy, and of the mean."""
    found = cluster.training.status.baselines
    rows = {row.name: row for row in found.participants} | {"mean": found.mean}
    return {
        name: tuple(metrics.get("accuracy") for metrics in (row.initial, row.alone, row.together))
        for name, row in rows.items()
    }


def test_the_status_keeps_all_three_after_the_first_rounds_are_forgotten():
    cluster = a_cluster(2, rounds=5, history=2, evaluation=BOTH).run_to_end()
    assert scores(cluster) == dict.fromkeys(("north", "south", "mean"), (0.0, 0.25, 0.5))
    assert cluster.training.status.message == "5 rounds published"


def test_without_baselines_nothing_is_added():
    cluster = a_cluster(rounds=2, evaluation={}).run_to_end()
    assert cluster.training.status.baselines is None
    assert {i.role for i in cluster.created if i.round == 0} == {Role.PREPARE, Role.INIT}
    assert Role.ALONE not in {i.role for i in cluster.created}


def test_alone_starts_from_the_initial_model_which_no_aggregation_prunes():
    strategy = {"name": "FedProx", "mu": 0.5}
    cluster = training_alone(rounds=4, optimizerState="Keep", strategy=strategy)
    task = cluster.workloads[cluster.task("north", Role.ALONE)].task
    assert (task.round, task.output) == (4, "updates/north/4/alone-1")
    assert (task.model.path, task.model.digest) == (
        "global/0/1",
        cluster.round(0).status.global_model.digest,
    )
    assert (task.strategy, task.proximal, task.optimizer_state) == ("FedAvg", 0, "Keep")
    kept = [w.task.keep for i, w in cluster.workloads.items() if i.role is Role.AGGREGATE]
    assert ["global/0/1" in folders for folders in kept] == [True] * 4
    assert cluster.training.status.phase == "Evaluating"


def test_alone_has_the_participants_own_rank_and_the_parameters_of_the_training():
    cluster = a_cluster(
        [{"name": "north", "adapterRank": 2}, {"name": "south"}],
        rounds=1,
        evaluation=BOTH,
        adapters={"aggregation": "Product", "rank": 8},
        parameters={"lr": 0.1},
        personalization={"fineTune": {"parameters": {"lr": 0.5}}},
    )
    task = until_alone(cluster).workloads[cluster.task("north", Role.ALONE)].task
    assert (task.adapters["rank"], task.parameters) == (2, {"lr": 0.1})
    assert {t.state for t in cluster.round().status.personalization} == {"Reported"}


def test_the_initial_model_counts_neither_for_stop_nor_for_keep():
    spec = {"stop": {"metric": "accuracy", "patience": 1}, "keep": {"best": 1}}
    cluster = a_cluster(rounds=3, evaluation={"baselines": ["Initial"], "by": "north"}, **spec)
    while not cluster.settle().active_tasks(Role.EVALUATE):
        cluster.succeed_all()
    cluster.succeed(cluster.task("north", Role.EVALUATE), metrics={"accuracy": 0.99})
    status = cluster.settle().training.status
    assert (status.metrics, status.best, status.kept) == ({}, None, [])
    status = cluster.run_to_end().training.status
    assert (status.reason, status.best.round, status.kept[0].round) == ("AllRoundsDone", 3, 3)
    assert scores(cluster)["north"] == (0.99, None, 0.3)


@pytest.mark.parametrize(("margin", "is_score"), [(0.0, False), (-0.2, True)])
def test_the_status_omits_the_accuracy_of_a_dpo_model_that_ties_with_itself(margin, is_score):
    cluster = a_cluster(2, rounds=1, evaluation={"baselines": ["Initial"]})
    while not cluster.settle().active_tasks(Role.EVALUATE):
        cluster.succeed_all()
    metrics = {"rewards/accuracies": 0.0, "rewards/margins": margin}
    for name in ("north", "south"):
        cluster.succeed(cluster.task(name, Role.EVALUATE), metrics=metrics)
    found = cluster.settle().training.status.baselines
    expected = metrics if is_score else {"rewards/margins": margin}
    assert [row.initial for row in (*found.participants, found.mean)] == [expected] * 3


def test_after_an_early_stop_alone_has_as_many_rounds_as_ran():
    cluster = training_alone(rounds=9, stop={"metric": "accuracy", "target": 0.2})
    assert {i.round for i in cluster.active_tasks()} == {2}
    assert cluster.run_to_end().training.status.reason == "StoppedEarly"


def test_more_rounds_end_alone_and_it_starts_again_after_the_new_last_round():
    cluster = training_alone()
    cluster.succeed(cluster.task("north", Role.ALONE))
    assert scores(cluster.settle())["north"] == (0.0, 0.1, 0.2)
    cluster.edit_spec(rounds=4).settle()
    assert not cluster.active_tasks(Role.ALONE)
    assert scores(cluster)["north"] == (0.0, None, 0.2)
    assert scores(cluster.run_to_end())["north"] == (0.0, 0.2, 0.4)


def test_a_failure_is_named_and_left_out_of_every_mean():
    cluster = training_alone(retries=0)
    cluster.fail(cluster.task("north", Role.ALONE), Failure.COUNTED, "ScriptKilled")
    cluster.succeed(cluster.task("south", Role.ALONE), metrics={"accuracy": 0.9})
    status = cluster.run_to_end().training.status
    assert status.phase == "Succeeded"
    assert status.message == "2 rounds published; the baseline Alone is missing for north"
    assert [event.reason for event in cluster.events if event.warning] == ["ScriptKilled"]
    assert scores(cluster)["mean"] == pytest.approx((0.0, 0.5, 0.2))
    table = baselines_table.tabulate(cluster.training)
    assert ("accuracy", "north", "0", "-", "0.2") in table.rows
    assert table.notes == [
        "north has no result for alone: ScriptKilled: it went wrong",
        "The means leave out participants with a gap in their row.",
        "Means are weighted by test samples, as spec.weight says.",
    ]


def test_the_means_compare_the_same_participants_with_the_same_weights():
    cluster = a_cluster(rounds=1, evaluation={"baselines": ["Alone"]}, retries=0).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    for name, value, samples in (("north", 1.0, 60), ("south", 0.2, 30), ("east", 0.6, 10)):
        evaluation = cluster.task(name, Role.EVALUATE)
        cluster.succeed(evaluation, metrics={"accuracy": value}, samples=samples)
    cluster.settle().fail(cluster.task("north", Role.ALONE))
    cluster.succeed(cluster.task("south", Role.ALONE), metrics={"accuracy": 0.4}, samples=1)
    cluster.succeed(cluster.task("east", Role.ALONE), metrics={"accuracy": 0.8}, samples=999)
    assert scores(cluster.settle())["mean"] == (None, pytest.approx(0.5), pytest.approx(0.3))


def test_a_failed_last_evaluation_is_not_replaced_by_an_earlier_one():
    cluster = a_cluster(rounds=2, evaluation=BOTH, retries=0).in_round(2)
    cluster.succeed_all().succeed_all(Role.AGGREGATE)
    cluster.fail(cluster.task("north", Role.EVALUATE))
    assert scores(cluster.run_to_end())["north"] == (0.0, 0.1, None)


def test_the_deadline_counts_once_for_each_round_and_the_evaluation():
    cluster = training_alone(quorum={"minimum": 1, "deadline": "10m"})
    cluster.mark_ready(cluster.task("north", Role.ALONE))
    cluster.settle().advance_time(minutes=29)
    assert len(cluster.settle().active_tasks()) == 3  # the others wait for north to make room
    cluster.advance_time(minutes=1)
    assert len(cluster.settle().active_tasks()) == 2
    cluster.advance_time(minutes=10)
    status = cluster.settle().training.status
    assert status.message.endswith("the baseline Alone is missing for east, north, south")
    assert [event.reason for event in cluster.events if event.warning] == ["Late"] * 3


def test_a_baseline_that_cannot_start_blocks_with_a_remedy_that_works():
    cluster = training_alone()
    cluster.fail_to_start(cluster.task("north", Role.ALONE), "AwaitingConsent")
    for name in ("south", "east"):
        cluster.succeed(cluster.task(name, Role.ALONE))
    status = cluster.settle().training.status
    assert (status.phase, status.reason) == ("Blocked", "AwaitingConsent")
    assert "remove it from spec.evaluation.baselines" in status.message
    cluster.edit_spec(evaluation={"baselines": ["Initial"]}).settle()
    assert cluster.training.status.phase == "Succeeded"
    assert baselines_table.tabulate(cluster.training).headers[2:] == ("initial", "shared")


def test_alone_fails_by_name_if_the_status_has_lost_the_initial_model():
    cluster = a_cluster(rounds=3, evaluation=BOTH).in_round(3)
    status = cluster.training.status.model_copy(update={"baselines": None})
    cluster.training = cluster.training.model_copy(update={"status": status})
    row = cluster.run_to_end().training.status.baselines.participants[0]
    assert row.missing["alone"].startswith("InitialModelLost")
    assert Role.ALONE not in {i.role for i in cluster.created}


def test_alone_gets_new_pods_and_the_resident_ones_are_released():
    cluster = until_alone(a_resident_cluster(rounds=2, evaluation=BOTH))
    assert not any(cluster.jobs[identity].resident for identity in cluster.active_tasks(Role.ALONE))
    cluster.settle().advance_time(seconds=5)
    assert len(cluster.settle().released) == 3
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_evaluations_without_metrics_give_a_note_instead_of_a_table():
    cluster = a_cluster(rounds=1, evaluation={"baselines": ["Initial"]})
    while not cluster.settle().training.status.terminal:
        for identity in cluster.active_tasks(Role.EVALUATE):
            cluster.succeed(identity, metrics={}, samples=0)
        cluster.settle()
        for role in (Role.PREPARE, Role.INIT, Role.TRAIN, Role.AGGREGATE):
            for identity in cluster.active_tasks(role):
                cluster.succeed(identity)
    table = baselines_table.tabulate(cluster.training)
    assert table.rows == []
    assert table.notes == ["There is nothing to compare: no evaluation reported a metric."]


def test_the_report_has_the_table_and_escapes_the_names_of_metrics():
    cluster = training_alone()
    cluster.succeed(cluster.task("north", Role.ALONE), metrics={"<b>": 0.125})
    html = page.render(cluster.run_to_end().training, list(cluster.rounds.values()))
    table = html.partition('id="table-baselines"')[2].partition("</table>")[0]
    assert '&lt;b&gt;</th><td>north</td><td class="number">-</td><td class="number">0.125' in table


def test_describe_names_the_base_model_and_who_still_trains_alone():
    cluster = training_alone()
    base = FetchedModel(hub="org/model", commit="abc123", digest="sha256:0")
    status = cluster.training.status.model_copy(update={"base": base})
    training = cluster.training.model_copy(update={"status": status})
    lines = list(describe.summarize(training, [cluster.round()], "here", "digits", False))
    assert "Base model:  org/model at commit abc123" in lines
    assert "Now:         training each participant alone, 0 of 3 done" in lines
