"""A training waits once it is certain that nobody reports the metric which it stops or ranks by."""

from dataclasses import replace
from datetime import timedelta

import pytest

from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import Failure
from fedoperator.rounds.scores import missing_metric
from fedoperator.rounds.status import outlook
from fedtrain.contract import Role
from tests.support.rounds.simulator import SimulatedCluster, a_training


def stopping(metric):
    return {"stop": {"metric": metric, "patience": 9}}


def choosing(metric):
    return {"result": "Best", "keep": {"metric": metric}}


def play(score=lambda task: {"accuracy": 0.5}, *, every=1, rounds=6, **spec):
    """A cluster whose evaluators report `score(task)`, or fail if that is None."""

    class Cluster(SimulatedCluster):
        def succeed(self, task, **result):
            if task.role is not Role.EVALUATE:
                return super().succeed(task, **result)
            if (metrics := score(task)) is None:
                return self.fail(task, Failure.DATA)
            return super().succeed(task, metrics=metrics)

    return Cluster(training=a_training(2, rounds=rounds, evaluation={"every": every}, **spec))


def run(cluster):
    """The phase and the round in which the training comes to rest."""
    for _ in range(100):
        if not cluster.settle().active_tasks():
            break
        cluster.succeed_all()
    return cluster.training.status.phase, cluster.training.status.round


@pytest.mark.parametrize(
    ("use", "every", "last"), [(stopping, 1, 1), (stopping, 3, 3), (choosing, 1, 2)]
)
def test_it_blocks_at_the_first_evaluation_until_the_name_is_corrected(use, every, last):
    cluster = play(every=every, **use("acuracy"))
    assert run(cluster) == ("Blocked", last)
    status = cluster.training.status
    assert status.reason == "MetricMissing"
    assert status.message.endswith("did you mean accuracy?")
    assert outlook.is_hopeless(cluster.training, cluster.round(last), {Role.TRAIN})
    assert run(cluster.edit_spec(**use("accuracy"))) == ("Succeeded", 6)
    best = cluster.training.status.result or cluster.training.status.best
    assert best.round == every


@pytest.mark.parametrize(("added", "end"), [({"f1": 0.5}, ("Succeeded", 6)), ({}, ("Blocked", 2))])
def test_after_an_edit_of_the_script_the_next_evaluation_decides(added, end):
    metrics = {"accuracy": 0.5}
    cluster = play(lambda task: metrics, **stopping("f1"))
    assert run(cluster) == ("Blocked", 1)
    metrics |= added
    cluster.edit_spec(suspend=True).settle()
    assert run(cluster.edit_spec(suspend=False)) == end


def test_a_local_run_that_starts_again_may_have_another_script():
    run(cluster := play(**stopping("f1")))
    rounds = {1: cluster.round(1)}
    context = Context(training=cluster.training, workloads={}, problems={}, now=cluster.now)
    assert missing_metric.find_problem(context, rounds)
    restarted = replace(context, restarted_at=cluster.now + timedelta(seconds=1))
    assert not missing_metric.find_problem(restarted, rounds)


@pytest.mark.parametrize("use", [stopping, choosing])
@pytest.mark.parametrize(
    "score",
    [
        lambda task: None if task.participant == "south" else {"loss": 1},
        lambda task: {} if task.participant == "south" else {"loss": 1},
        lambda task: {"f1": 0.5} if task.participant == "south" else {"loss": 1},
        lambda task: {"f1": 0.5} if task.round == 1 else {"loss": 1},
    ],
    ids=["absent", "withheld", "only one has it", "only once"],
)
def test_it_goes_on_if_somebody_may_have_the_metric(use, score):
    assert run(play(score, **use("f1"))) == ("Succeeded", 6)


@pytest.mark.parametrize(
    ("rounds", "spec"), [(6, {"keep": {"metric": "f1"}}), (1, stopping("f1")), (2, choosing("f1"))]
)
def test_it_only_warns_if_no_further_round_depends_on_the_metric(rounds, spec):
    cluster = play(rounds=rounds, **spec)
    assert run(cluster) == ("Succeeded", rounds)
    assert "MetricMissing" in [event.reason for event in cluster.events if event.warning]


def test_a_training_of_an_earlier_release_waits_for_the_correction_too():
    cluster = play(**stopping("f1")).settle()
    status = cluster.training.status.replace(started_with=None)
    cluster.training = cluster.training.replace(status=status)
    assert run(cluster) == ("Blocked", 1)
    assert cluster.training.status.reason == "MetricMissing"
    assert run(cluster.edit_spec(**stopping("accuracy"))) == ("Succeeded", 6)
