"""A recipe in which a participant's size counts twice gets one warning."""

import pytest

from fedoperator.cli.commands import describe
from fedoperator.rounds.observed import Failure
from fedoperator.rounds.participants.weight_warning import REASON
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster, with_a_budget

RECIPE = {"name": "SFT", "data": {"files": ["*.jsonl"], "holdOut": 0.1}}
SAMPLES = {"north": 300, "east": 100, "south": 30}


def a_federation(**spec):
    return a_cluster(**{"rounds": 2, "recipe": RECIPE, **spec})


def list_warnings(cluster, without_south=()):
    for _ in range(99):
        for task in cluster.settle().active_tasks():
            if task.role is not Role.TRAIN:
                cluster.succeed(task)
            elif task.participant == "south" and task.round in without_south:
                cluster.fail(task, Failure.COUNTED)
            else:
                cluster.succeed(task, samples=SAMPLES[task.participant])
        if cluster.training.status.terminal:
            break
    assert cluster.training.status.phase == "Succeeded"
    return [event.message for event in cluster.events if event.reason == REASON]


@pytest.mark.parametrize(
    ("spec", "count"),
    [
        ({}, 1),
        ({"recipe": RECIPE | {"epochs": 0.2}, "weight": {"by": "Tokens"}}, 1),
        ({"weight": {"max": 91}}, 1),
        ({"strategy": {"name": "GeometricMedian"}}, 1),
        ({"weight": {"max": 90}}, 0),
        ({"weight": {"by": "Uniform"}}, 0),
        ({"strategy": {"name": "Median"}}, 0),
        ({"recipe": RECIPE | {"steps": 4}}, 0),
        ({"recipe": RECIPE | {"duration": "1m"}, "weight": {"by": "Tokens"}}, 0),
    ],
)
def test_it_needs_epochs_and_weights_that_differ_more_than_threefold(spec, count):
    assert len(list_warnings(a_federation(**spec))) == count


def test_scripts_and_private_trainings_get_none():
    assert not list_warnings(a_cluster(rounds=1))
    recipe = RECIPE | {"data": RECIPE["data"] | {"oneRecordPerPatient": True}}
    assert not list_warnings(with_a_budget(a_federation(recipe=recipe)))


def test_a_member_that_comes_and_goes_causes_one_warning_that_outlasts_its_round():
    cluster = a_federation(rounds=5, history=2, retries=0, quorum={"minimum": 2})
    (warning,) = list_warnings(cluster, without_south=(1, 3, 5))
    assert warning.startswith("round 2: north has 10.0 times the weight of south")
    remedy = (
        "set weight: {by: Uniform} with twice the learningRate, and add personalization.fineTune"
    )
    assert remedy in warning
    lines = describe.summarize(cluster.training, [cluster.round(5)], "here", "digits", False, "")
    assert warning in " ".join(" ".join(lines).split())


def test_the_remedy_leaves_out_what_the_training_already_has():
    (warning,) = list_warnings(a_federation(personalization={"fineTune": {}}))
    assert "fineTune" not in warning
