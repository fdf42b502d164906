"""How long and how fast a recipe trains, and how its updates count, if the manifest is silent."""

import json
import random
from collections import Counter

import pytest

from fedoperator.api.status import TrainingStatus
from fedoperator.rounds.jobs.building import preview_workload
from fedoperator.rounds.observed import AttemptKey
from fedoperator.rounds.status import training_status
from fedoperator.rounds.status.warnings import of_training
from fedoperator.tracking import run_data
from fedtrain import contract
from fedtrain.contract import BALANCED, Role, compute_weights
from fedtrain.identity.statements import digest_task
from tests.support.rounds.simulator import a_cluster, a_training, sealed, with_a_budget

SFT = {"name": "SFT", "data": {"files": ["*.jsonl"], "holdOut": 0.1}}
HEAD = {"name": "TextClassification", "labels": ["a", "b"], "freezeBase": True, "steps": 20}
BASE = {"base": {"claimName": "base"}}
BUDGET = {"budget": {"epsilon": 3, "delta": 1e-5}, "noise": "Local"}


def start(width=576, participants=3, recipe=None, **spec):
    """A cluster in round 1, whose initial model has this width."""
    usual = {"rounds": 10, "recipe": SFT | (recipe or {}), "model": BASE, "adapters": {}}
    cluster = a_cluster(participants, **usual | spec)
    while not cluster.settle().active_tasks(Role.INIT):
        cluster.succeed_all()
    cluster.succeed(*cluster.active_tasks(Role.INIT), width=width)
    return cluster.settle()


def read_tasks(cluster):
    """The epochs, rate and schedule of the running tasks, which must agree."""
    tasks = [cluster.workloads[key].task for key in cluster.settle().active_tasks(Role.TRAIN)]
    names = ("epochs", "learningRate", "schedule")
    (found,) = {tuple(task.parameters.get(name) for name in names) for task in tasks}
    return found


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, (0.2, 0.004, "Linear")),
        ({"width": 64}, (0.2, 0.004, "Linear")),
        ({"width": 960}, (0.2, 0.0022, "Linear")),
        ({"width": 4096}, (0.2, 0.0004, "Linear")),
        ({"width": 8192}, (0.2, 0.0004, "Linear")),
        ({"rounds": 1}, (1, 0.004, "Linear")),
        ({"participants": 4, "selection": {"fraction": 0.5}}, (0.4, 0.004, "Linear")),
        ({"recipe": {"epochs": 3}}, (3, 0.004, "Linear")),
        ({"recipe": {"steps": 3}}, (None, 0.004, "Linear")),
        ({"recipe": {"schedule": "Cosine"}}, (0.2, 0.004, "Cosine")),
        ({"recipe": {"schedule": "Constant"}}, (0.2, 0.002, "Constant")),
        ({"recipe": {"learningRate": 0.01}}, (0.2, 0.01, "Constant")),
        ({"adapters": None, "width": None}, (0.2, 0.00002, "Constant")),
        ({"recipe": {"name": "TextClassification", "labels": ["a", "b"]}}, (1, 0.0005, "Constant")),
        ({"width": None}, (1, 0.0002, "Constant")),  # an older image has made the initial model
        ({"width": None, "recipe": {"learningRate": 0.01}}, (0.2, 0.01, "Constant")),
    ],
)
def test_every_member_gets_the_same_length_and_rate(given, expected):
    assert read_tasks(start(**given)) == expected


def test_a_budget_keeps_its_length_and_rate():
    spec = a_training(rounds=10, recipe=SFT, model=BASE, adapters={}, privacy=BUDGET).spec
    assert spec.choose_recipe_defaults(576) is None
    assert {"epochs": 1, "learningRate": 0.0002}.items() <= spec.script_parameters.items()


def test_raising_the_rounds_replays_no_records():
    cluster = start().in_round(3).edit_spec(rounds=40).in_round(4)
    assert read_tasks(cluster) == (0.2, 0.004, "Linear")


def start_with_earlier_release(recipe=None, **spec):
    cluster = start(None, recipe={"schedule": "Constant"} | (recipe or {}), **spec)
    status = cluster.training.status.replace(started_with=None, recipe_defaults=None)
    cluster.training = cluster.training.replace(status=status)
    for name, rnd in cluster.rounds.items():
        cluster.rounds[name] = rnd.with_status(started_with=None, recipe_defaults=None)
    return cluster


def erase_status(cluster):
    cluster.training = cluster.training.replace(status=TrainingStatus())
    for record in cluster.rounds.values():
        cluster.training = training_status.restore(cluster.training, record)
    return cluster


def test_a_training_of_an_earlier_release_keeps_its_length_and_rate():
    assert read_tasks(start_with_earlier_release().in_round(3)) == (1, 0.0002, "Constant")


@pytest.mark.parametrize(
    ("begin", "recipe", "expected"),
    [
        (start, {}, (0.2, 0.004, "Linear")),
        (start, {"schedule": "Constant"}, (0.2, 0.002, "Constant")),
        (start_with_earlier_release, {}, (1, 0.0002, "Constant")),
        (start_with_earlier_release, {"learningRate": 0.01}, (1, 0.01, "Constant")),
    ],
)
@pytest.mark.parametrize("history", [1000, 2])
def test_an_erased_status_changes_neither_length_nor_rate(begin, recipe, expected, history):
    cluster = erase_status(begin(recipe=recipe, history=history).in_round(2))
    assert read_tasks(cluster.in_round(3)) == expected


def test_a_status_that_is_erased_in_round_0_still_gets_the_defaults():
    cluster = a_cluster(rounds=10, recipe=SFT, model=BASE, adapters={}).settle().succeed_all()
    assert cluster.active_tasks(Role.INIT)
    assert read_tasks(erase_status(cluster).in_round(1)) == (0.2, 0.0004, "Linear")


HALF = {"selection": {"fraction": 0.5}}
OF_A_SAMPLE = {"expectedRounds", "earlierUpdates"}


def list_parameters(cluster, role=Role.TRAIN):
    return [one.task.parameters for key, one in cluster.workloads.items() if key.role is role]


def test_a_sampled_member_learns_only_of_its_own_accepted_updates():
    cluster = start(participants=4, quorum={"minimum": 1}, **HALF).in_round(1)
    lost = cluster.active_tasks(Role.TRAIN)[0]
    cluster.succeed_all()
    (aggregation,) = cluster.active_tasks(Role.AGGREGATE)
    cluster.succeed(aggregation, verdicts="0.", reasons={"0": "NotFinite"})
    assert cluster.settle().participant(lost.participant, 1).state == "Rejected"
    accepted = Counter()
    for rnd in erase_status(cluster.in_round(4)).run_to_end().rounds.values():
        for task in rnd.status.participants:
            key = AttemptKey(Role.TRAIN, rnd.spec.round, task.name, task.attempt)
            given = cluster.workloads[key].task.parameters
            assert given["earlierUpdates"] == {task.name: accepted[task.name]}
            assert given["expectedRounds"] == 5
            accepted[task.name] += task.state == "Accepted"


def test_with_a_roster_all_sampled_members_sign_the_same_task():
    members = sealed(5, selection={"fraction": 0.6})
    cluster = start(**members).in_round(2)
    tasks = [cluster.workloads[key].task for key in cluster.active_tasks(Role.TRAIN)]
    assert {task.parameters["earlierUpdates"][task.participant] for task in tasks} == {0, 1}
    assert len(set(map(digest_task, tasks))) == 1


def test_one_consent_covers_the_parameters_of_all_tasks_of_a_sample():
    cluster = start(participants=4, rounds=2, evaluation={}, **HALF)
    names = preview_workload(cluster.training, "north").task.parameters.keys()
    assert names >= OF_A_SAMPLE
    for role in (Role.INIT, Role.TRAIN, Role.EVALUATE):
        assert {*map(frozenset, list_parameters(cluster.run_to_end(), role))} == {frozenset(names)}


@pytest.mark.parametrize("kind", ["no sample", "budget", "script", "0.11.0", None])
def test_no_other_training_needs_a_new_image(kind):
    given = {"recipe": None if kind == "script" else SFT, "model": BASE, "adapters": {}}
    cluster = a_cluster(4, **given, **({} if kind == "no sample" else HALF))
    if kind == "budget":
        with_a_budget(cluster)
    if kind in ("0.11.0", None):
        status = cluster.training.status.replace(started_at=cluster.now, started_with=kind)
        cluster.training = cluster.training.replace(status=status)
    given = list_parameters(erase_status(cluster.in_round(2)).in_round(3))
    given.append(preview_workload(cluster.training, "north").task.parameters)
    assert all(OF_A_SAMPLE.isdisjoint(parameters) for parameters in given)


@pytest.mark.parametrize(("recipe", "epochs"), [({}, 0.5), ({"epochs": 3}, 3)])
def test_alone_makes_the_two_default_epochs_although_it_trains_in_every_round(recipe, epochs):
    alone = {"evaluation": {"baselines": ["Alone"]}}
    cluster = start(participants=4, rounds=4, recipe=recipe, **HALF, **alone).run_to_end()
    assert [one["epochs"] for one in list_parameters(cluster, Role.ALONE)] == [epochs] * 4


def test_a_fine_tuning_is_compared_with_the_length_that_the_rounds_have():
    tuning = {"fineTune": {"parameters": {"epochs": 2}}}
    cluster = start(personalization=tuning).edit_spec(rounds=15).in_round(2)
    shown = of_training.list_warnings(cluster.training, [])
    for warnings in (cluster.events, shown):
        (message,) = (one.message for one in warnings if one.reason == "ManyEpochs")
        assert "for 5 epochs" in message


def test_a_tracker_gets_the_chosen_values():
    params = run_data.build_run(start().training).params
    names = ("epochs", "learningRate", "schedule")
    assert [params[f"recipe.{name}"] for name in names] == ["0.2", "0.004", "Linear"]


@pytest.mark.parametrize(("recipe", "last"), [({}, 7), ({"epochs": 0.2}, 3)])
def test_patience_counts_only_after_the_first_default_epoch(recipe, last):
    stop = {"metric": "loss", "patience": 2}
    cluster = start(recipe=recipe, stop=stop, evaluation={"by": "Participants"})
    while not cluster.settle().training.status.terminal:
        for task in cluster.active_tasks():
            worse = {"metrics": {"loss": task.round}} if task.role is Role.EVALUATE else {}
            cluster.succeed(task, **worse)
    status = cluster.training.status
    assert (status.reason, status.global_model.round) == ("StoppedEarly", last)


def test_the_width_is_that_of_most_adapted_layers(tmp_path):
    shapes = {"q_proj": [8, 576], "up_proj": [8, 576], "down_proj": [8, 1536]}
    tensors = [{"name": f"m.{name}.lora_A.weight", "shape": own} for name, own in shapes.items()]
    (tmp_path / contract.SCHEMA_FILE).write_text(json.dumps({"tensors": tensors}))
    assert contract.parse_result(Role.INIT, "{}", tmp_path) == {"width": 576}


@pytest.mark.parametrize(
    ("changes", "weights"),
    [
        ({}, [1, 1, 1]),
        ({"recipe": {"epochs": 3}}, [1, 1, 1]),
        ({"recipe": {"steps": 3}}, [224, 64, 32]),
        ({"rounds": 1}, [224, 64, 32]),
        ({"weight": {"by": "Samples"}}, [224, 64, 32]),
        ({"weight": {"max": 100}}, [100, 64, 32]),
    ],
)
def test_members_of_a_few_dozen_records_count_equally_unless_told_otherwise(changes, weights):
    check_weights(start(**changes), weights)


@pytest.mark.parametrize(
    ("version", "changes", "weights"),
    [
        (contract.VERSION, {}, [1496, 800, 565]),
        (contract.VERSION, {"weight": {"by": "Samples"}}, [224, 64, 32]),
        ("0.11.0", {}, [224, 64, 32]),
        (None, {}, [224, 64, 32]),
    ],
)
def test_a_new_frozen_head_is_weighted_by_square_roots(version, changes, weights):
    cluster = start(recipe=HEAD, adapters=None, **changes)
    status = cluster.training.status.replace(started_with=version)
    cluster.training = cluster.training.replace(status=status)
    check_weights(cluster, weights)


def check_weights(cluster, weights):
    for task, samples in zip(cluster.active_tasks(Role.TRAIN), (224, 64, 32), strict=True):
        cluster.succeed(task, samples=samples)
    (key,) = cluster.settle().active_tasks(Role.AGGREGATE)
    task = cluster.workloads[key].task
    applied = compute_weights([224, 64, 32], task.weight, task.weight_max)
    shown = sorted(one.weight for one in cluster.succeed_all().round(1).status.participants)
    expected = pytest.approx([weight / sum(weights) for weight in weights])
    assert [weight / sum(applied) for weight in applied] == expected
    assert shown[::-1] == expected


def test_scripts_and_budgets_are_weighted_by_their_samples():
    assert a_training().spec.weighting == "Samples"
    assert a_training(recipe=SFT, model=BASE, privacy=BUDGET).spec.weighting == "Samples"
    assert a_training(recipe=SFT | HEAD, model=BASE, privacy=BUDGET).spec.weighting == "Samples"


@pytest.mark.parametrize("scale", [1, 100])
@pytest.mark.parametrize("tiny", [20, 99])
def test_many_tiny_members_do_not_dilute_a_large_one(tiny, scale):
    records = [320 * scale, *[4 * scale] * tiny]
    weights = compute_weights(records, BALANCED, None)
    assert weights[0] / sum(weights) >= 0.85 * records[0] / sum(records)


def test_the_cap_keeps_the_order_and_never_costs_the_smallest_member():
    generator = random.Random(0)
    for _ in range(300):
        count = generator.randint(1, 30)
        records = sorted(round(10 ** generator.uniform(0, 6)) for _ in range(count))
        weights = compute_weights(records, BALANCED, None)
        assert weights == sorted(weights)
        assert weights[0] * sum(records) >= records[0] * sum(weights)
        assert count > 4 or weights == [min(own, 32) for own in records]
