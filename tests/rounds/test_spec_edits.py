"""Tests that pods that cannot start are replaced after an edit of the spec, and get the edited
fields.
"""

from collections.abc import Callable
from dataclasses import replace

import pytest

from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import SimulatedCluster, a_cluster

EITHER_WORLD = pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
JUDGE = {"name": "judge", "data": {"claimName": "misspelt"}}
MENDED = {"name": "judge", "data": {"claimName": "judges-data"}}


def with_an_evaluator_that_is_asked(make: Callable[..., SimulatedCluster]) -> SimulatedCluster:
    cluster = make(rounds=2, evaluation={"evaluator": JUDGE}).in_round(1)
    while not cluster.active_tasks(Role.EVALUATE):
        cluster.succeed_all(Role.TRAIN)
        cluster.succeed_all(Role.AGGREGATE)
    return cluster


@EITHER_WORLD
def test_an_evaluator_whose_claim_was_misspelled_starts_once_that_is_fixed(make):
    cluster = with_an_evaluator_that_is_asked(make)
    judge = cluster.task("judge", Role.EVALUATE)
    cluster.fail_to_start(judge, "ClaimMissing")
    cluster.settle()
    cluster.edit_spec(evaluation={"evaluator": MENDED}).settle()
    assert cluster.task("judge", Role.EVALUATE) == judge, "it costs no attempt"
    assert cluster.workloads[judge].data.claim_name == "judges-data"
    assert cluster.jobs[judge].problem is None


@EITHER_WORLD
def test_who_is_at_work_ends_it_whatever_is_edited(make):
    cluster = with_an_evaluator_that_is_asked(make)
    judge = cluster.task("judge", Role.EVALUATE)
    cluster.mark_ready(judge)
    cluster.settle()
    job = cluster.jobs[judge].uid
    cluster.edit_spec(evaluation={"evaluator": MENDED}).settle()
    assert cluster.jobs[judge].uid == job


def test_an_aggregation_that_no_node_has_room_for_starts_once_it_asks_for_less():
    too_much, less = ({"resources": {"requests": {"memory": m}}} for m in ("9Ti", "9Gi"))
    cluster = a_cluster(aggregation=too_much).in_round(1).succeed_all(Role.TRAIN)
    fold = cluster.task("", Role.AGGREGATE)
    cluster.fail_to_start(fold, "Unschedulable")
    cluster.settle()
    cluster.edit_spec(aggregation=less).settle()
    assert cluster.jobs[fold].problem is None


@EITHER_WORLD
def test_a_fixed_image_is_used_although_no_reconcile_saw_the_suspension(make):
    cluster = make(rounds=1).in_round(1)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.fail_to_start(identity)
    cluster.settle()
    cluster.edit_spec(
        suspend=True, trainer={"image": "mended", "command": ["torchrun", "train.py"]}
    )
    cluster.edit_spec(suspend=False).settle()
    assert {cluster.workloads[i].trainer.image for i in cluster.active_tasks(Role.TRAIN)} == {
        "mended"
    }


def test_an_edit_of_a_finished_training_is_observed_and_has_no_effect():
    cluster = a_cluster(rounds=1).run_to_end()
    before, created = cluster.training.status, list(cluster.created)
    cluster.events.clear()
    status = cluster.edit_spec(rounds=3).settle().training.status
    assert {status.observed_generation, *(c.observed_generation for c in status.conditions)} == {2}
    assert status.replace(observed_generation=1, conditions=before.conditions) == before
    assert cluster.created == created
    (event,) = cluster.events
    assert (event.reason, event.warning) == ("EditIgnored", True)
    assert "spec.model.from" in event.message
    assert "spec.output, give that training rounds: 0" in event.message


def test_a_hub_whose_user_was_corrected_is_replaced_although_it_has_prepared():
    cluster = a_resident_cluster(2, rounds=1).settle()
    (first,) = cluster.jobs
    cluster.mark_ready(first)
    cluster.succeed(first)
    cluster.jobs[first] = replace(cluster.jobs[first], superseded=True)
    assert not cluster.settle().training.status.has_prepared
    assert list(cluster.jobs) == [replace(first, attempt=2)]
    assert cluster.run_to_end().training.status.phase == "Succeeded"
