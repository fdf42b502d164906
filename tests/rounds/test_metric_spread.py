"""Tests which participants and models are the worst or the best by a metric, and separate
evaluators.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.scores import metric_spread
from fedtrain.contract import Role
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, a_spec

ALL = {"by": "Participants"}


def measured(
    cluster: SimulatedCluster, values: dict[int, dict[str, float]], metric: str = "accuracy"
) -> SimulatedCluster:
    """Run a training to its end. values: the metric's value by round and participant."""
    while not cluster.training.status.terminal:
        for identity in cluster.active_tasks(Role.EVALUATE):
            value = values[identity.round][identity.participant]
            cluster.succeed(identity, metrics={metric: value}, samples=1)
        cluster.settle().succeed_all()
    return cluster


def alike(value: float) -> dict[str, float]:
    return dict.fromkeys(("north", "south", "east"), value)


def test_the_worst_and_the_best_are_named_by_metric():
    cluster = a_cluster(rounds=1, evaluation=ALL)
    measured(cluster, {1: {"north": 0.5, "south": 0.9, "east": 0.7}})
    status, record = cluster.training.status, cluster.round(1).status
    found = status.spread["accuracy"]
    assert (found.worst.name, found.worst.value) == ("north", 0.5)
    assert (found.best.name, found.best.value) == ("south", 0.9)
    assert record.spread == status.spread
    assert record.worst == "north accuracy=0.5"


@pytest.mark.parametrize(
    ("metric", "changes", "worst"),
    [
        ("loss", {}, "south"),
        ("personal_loss", {}, "south"),
        ("error", {}, "south"),
        ("drift", {}, "north"),
        ("error", {"evaluation": {"lessIsBetter": ["error"]}}, "south"),
        ("loss", {"evaluation": {"lessIsBetter": []}}, "north"),
        ("error", {"stop": {"metric": "error", "target": 0, "mode": "Min"}}, "south"),
    ],
)
def test_the_metric_decides_which_direction_is_worse(metric, changes, worst):
    spec = {"rounds": 1, "evaluation": {}, **changes}
    values = {1: {"north": 0.5, "south": 0.9, "east": 0.7}}
    cluster = measured(a_cluster(**spec), values, metric)
    assert cluster.training.status.spread[metric].worst.name == worst


@given(
    st.dictionaries(st.sampled_from(["a", "b", "c", "d", "e"]), st.floats(-1e9, 1e9), min_size=1),
    st.sampled_from(["accuracy", "loss"]),
)
def test_nobody_is_worse_than_the_worst_or_better_than_the_best(values, metric):
    spec = TrainingSpec.model_validate(a_spec(evaluation={}))
    done = [
        TaskStatus(name=name, state="Reported", metrics={metric: value})
        for name, value in values.items()
    ]
    found = metric_spread.compute(spec, done)[metric]
    sign = -1 if metric == "loss" else 1
    for name, value in values.items():
        assert sign * found.worst.value <= sign * value <= sign * found.best.value
        if value == found.worst.value:
            assert found.worst.name <= name
        if value == found.best.value:
            assert found.best.name <= name


def test_the_worst_is_named_for_a_metric_with_an_equals_sign():
    cluster = a_cluster(rounds=1, evaluation=ALL)
    measured(cluster, {1: {"north": 0.5, "south": 0.9, "east": 0.7}}, "recall@k=5")
    assert cluster.round(1).status.worst == "north recall@k=5=0.5"


def test_a_single_evaluator_is_not_reported_as_the_worst():
    cluster = a_cluster(rounds=1, evaluation={"by": "north"}).run_to_end()
    assert cluster.round(1).status.worst == ""


@pytest.mark.parametrize(
    ("of", "last", "value"), [("Mean", 2, 0.7), ("Worst", 3, 0.6), ("Best", 1, 0.9)]
)
def test_a_stop_reads_the_mean_the_worst_or_the_best(of, last, value):
    target = {"Mean": 0.65, "Worst": 0.55, "Best": 0.85}[of]
    rules = {"metric": "accuracy", "target": target, "of": of}
    cluster = measured(
        a_cluster(rounds=4, evaluation=ALL, stop=rules),
        {
            1: {"north": 0.1, "south": 0.9, "east": 0.2},
            2: {"north": 0.5, "south": 0.8, "east": 0.8},
            3: {"north": 0.6, "south": 0.8, "east": 0.8},
            4: alike(0.9),
        },
    )
    status = cluster.training.status
    assert status.global_model.round == last
    assert (status.best.of, status.best.round) == (of, last)
    assert status.best.value == pytest.approx(value)


def kept_at(cluster: SimulatedCluster, number: int) -> tuple[str, ...]:
    """The models that the aggregator of round `number` must keep on the exchange volume."""
    (identity,) = [i for i in cluster.workloads if i.role is Role.AGGREGATE and i.round == number]
    return cluster.workloads[identity].task.keep


def test_the_best_models_are_kept_and_the_aggregator_is_told():
    values = {1: 0.5, 2: 0.9, 3: 0.7, 4: 0.9, 5: 0.1}
    cluster = measured(
        a_cluster(rounds=5, evaluation=ALL, keep={"best": 2, "metric": "accuracy"}),
        {number: alike(value) for number, value in values.items()},
    )
    kept = cluster.training.status.kept
    assert [(best.round, best.value) for best in kept] == [
        (2, pytest.approx(0.9)),
        (4, pytest.approx(0.9)),
    ]
    assert [best.model.folder for best in kept] == ["global/2/1", "global/4/1"]
    # The evaluation of round r runs beside round r+1, so the aggregation of round r+2 knows the
    # evaluation's result.
    assert kept_at(cluster, 1) == ()
    assert "global/2/1" in kept_at(cluster, 4)
    assert kept_at(cluster, 5)[0] == "global/2/1"


def test_with_a_stop_the_best_are_those_that_it_reads():
    rules = {"metric": "loss", "target": -1.0, "mode": "Min", "of": "Worst"}
    cluster = measured(
        a_cluster(rounds=3, evaluation=ALL, stop=rules, keep={"best": 1}),
        {
            1: {"north": 0.1, "south": 0.9, "east": 0.1},
            2: {"north": 0.6, "south": 0.7, "east": 0.6},
            3: alike(0.8),
        },
        "loss",
    )
    (best,) = cluster.training.status.kept
    assert (best.round, best.value, best.of) == (2, 0.7, "Worst")
    assert cluster.training.status.best == best


def test_models_kept_for_another_metric_are_forgotten():
    cluster = a_cluster(rounds=4, evaluation=ALL, keep={"best": 2, "metric": "accuracy"}).in_round(
        3
    )
    assert {best.metric for best in cluster.training.status.kept} == {"accuracy"}
    cluster.edit_spec(keep={"best": 2, "metric": "f1"}).settle()
    assert cluster.training.status.kept == []


CENTRE = {"name": "centre", "trainer": {"nodes": 2}, "data": {"claimName": "held-out"}}


def test_an_evaluator_that_is_no_participant_measures_alone():
    cluster = a_cluster(rounds=2, evaluation={"evaluator": CENTRE}).run_to_end()
    by = {(i.participant, i.round) for i in cluster.created if i.role is Role.EVALUATE}
    assert by == {("centre", 1), ("centre", 2)}
    assert not [i for i in cluster.created if i.role is Role.TRAIN and i.participant == "centre"]
    workload = next(w for i, w in cluster.workloads.items() if i.role is Role.EVALUATE)
    assert (workload.nodes, workload.data.claim_name) == (2, "held-out")
    assert cluster.training.status.metrics == {"accuracy": pytest.approx(0.2)}


def test_an_evaluator_gets_its_folder_like_a_participant():
    cluster = a_cluster(rounds=3, evaluation={"evaluator": CENTRE}).in_round(1)
    assert "centre" in cluster.folders
    other = a_cluster(rounds=3, evaluation=ALL).in_round(2)
    other.edit_spec(evaluation={"evaluator": CENTRE}).run_to_end()
    assert ("centre", 3) in {(i.participant, i.round) for i in other.created}


def test_an_evaluator_that_is_taken_away_holds_up_nobody():
    cluster = a_cluster(rounds=2, evaluation={"evaluator": CENTRE}).in_round(2)
    cluster.edit_spec(evaluation={"by": "north"}).settle()
    assert "centre" not in {i.participant for i in cluster.active_tasks()}
    assert cluster.run_to_end().training.status.phase == "Succeeded"
