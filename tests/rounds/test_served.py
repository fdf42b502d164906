"""A training whose hub serves the exchange volume has a hub whatever its pods are."""

import pytest

from fedoperator.api.pod_defaults import BUILT_IN
from fedoperator.api.status import TrainingStatus
from fedoperator.rounds.jobs import admission
from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import ResidentCluster
from tests.support.rounds.simulator import START, SimulatedCluster, a_training

SERVED = {"size": "1Gi", "access": "Served"}


def start(**spec) -> ResidentCluster:
    training = a_training(2, exchange=SERVED, quorum={"deadline": "10m"}, **spec)
    return ResidentCluster(training=admission.pin_defaults(training, BUILT_IN)).in_round(1)


def test_pods_of_one_round_get_a_hub_which_also_aggregates():
    cluster = start().in_round(3)
    assert {key.role for key, one in cluster.workloads.items() if one.resident} == {Role.PREPARE}
    assert Role.AGGREGATE not in {key.role for key in cluster.jobs}


@pytest.mark.promise
@pytest.mark.parametrize("pods", ["PerRound", "Resident"])
def test_the_hub_accepts_only_the_outputs_that_the_round_waits_for(pods):
    cluster = start(pods=pods)
    north, south = cluster.active_tasks(Role.TRAIN)
    assert set(cluster.reconcile().uploads) == {north, south}
    cluster.succeed(north)
    assert cluster.settle().reconcile().uploads == (south,)


def test_a_new_member_gets_a_hub_with_its_key():
    cluster = start()
    before = cluster.hub
    cluster.edit_spec(participants=[{"name": name} for name in ("north", "south", "east")])
    assert cluster.in_round(2).hub != before
    assert [task.attempt for task in cluster.round(1).status.participants] == [1, 1]


def test_a_full_volume_blocks_the_training_while_the_members_keep_their_updates():
    cluster = start()
    tasks = cluster.active_tasks(Role.TRAIN)
    for key in tasks:
        cluster.mark_ready(key)
    cluster.settle().jobs.pop(cluster.hub)
    for _ in range(12):
        for hub in cluster.settle().active_tasks(Role.PREPARE):
            cluster.fail(hub, Failure.FREE, "ExchangeFull")
        cluster.settle().advance_time(minutes=5)
    status = cluster.settle().training.status
    assert (status.phase, status.reason) == ("Blocked", "ExchangeFull")
    cluster.in_round(2)
    accepted = [(task.state, task.attempt) for task in cluster.round(1).status.participants]
    assert accepted == [("Accepted", 1)] * 2


@pytest.mark.promise
@pytest.mark.parametrize("pods", ["PerRound", "Resident"])
@pytest.mark.parametrize("number", [1, 2])
@pytest.mark.parametrize(
    "end",
    [
        (Failure.FREE, "Disrupted"),
        (Failure.COUNTED, "Terminated"),
        (Failure.COUNTED, "BackoffLimitExceeded"),  # the deleted pod is already gone
    ],
)
@pytest.mark.parametrize("is_hub_back", [False, True])
def test_a_pod_that_is_stopped_without_a_hub_leaves_its_attempt_to_the_next_pod(
    pods, number, end, is_hub_back
):
    """Only the same attempt can send the update on the scratch claim, and so is not charged."""
    cluster = start(pods=pods).in_round(number)
    north, south = cluster.active_tasks(Role.TRAIN)
    for key in (north, south):
        cluster.mark_ready(key)
    evicted = cluster.job_for(north)
    cluster.settle().jobs.pop(cluster.hub)
    cluster.settle().advance_time(minutes=15)
    if is_hub_back:  # the operator sees both at once
        cluster.mark_ready(*cluster.active_tasks(Role.PREPARE))
    SimulatedCluster.fail(cluster, evicted, *end)
    del cluster.finished[evicted]  # the next pod need not end the same way
    cluster.settle().advance_time(minutes=1 if is_hub_back else 15)
    cluster.in_round(number + 1)
    accepted = [(task.state, task.attempt) for task in cluster.round(number).status.participants]
    assert accepted == [("Accepted", 1)] * 2


def test_no_new_pod_takes_the_room_of_a_hub_that_waits():
    cluster = start()
    north, _ = cluster.active_tasks(Role.TRAIN)
    cluster.jobs.pop(cluster.hub)
    cluster.evict(north)
    for _ in range(3):
        cluster.settle().advance_time(minutes=1)
    assert [key.participant for key in cluster.settle().active_tasks(Role.TRAIN)] == ["south"]


def test_a_full_copy_is_not_blamed_on_the_exchange_volume():
    cluster = start()
    cluster.fail(cluster.active_tasks(Role.TRAIN)[0], Failure.FREE, "ExchangeFull")
    north = cluster.settle().round(1).status.participants[0]
    assert (north.reason, north.failures) == ("CopyFailed", 0)


def test_a_training_that_has_started_without_the_pin_stays_mounted():
    stored = a_training(exchange={"size": "1Gi"}).replace(status=TrainingStatus(started_at=START))
    assert not admission.pin_defaults(stored, BUILT_IN).spec.has_hub


BASE = {"model": {"base": {"hub": "org/llama"}}}
SCRATCH = [{"name": "north", "scratch": {"claimName": "north"}}]


@pytest.mark.parametrize(
    ("exchange", "spec", "access"),
    [
        ({}, {}, "Served"),
        ({}, BASE | {"participants": SCRATCH}, "Served"),
        ({}, BASE, "Mounted"),
        ({}, {"participants": [{"name": "north", "trainer": {"nodes": 2}}]}, "Mounted"),
        ({"storageClassName": "efs"}, {}, "Mounted"),
        ({"accessModes": ["ReadWriteOnce"]}, {}, "Mounted"),
        ({"size": None, "claimName": "own"}, {}, "Mounted"),
        ({"access": "Mounted"}, {}, "Mounted"),
        ({"access": "Served", "storageClassName": "efs"}, BASE, "Served"),
    ],
)
def test_the_default_is_chosen_once(exchange, spec, access):
    training = a_training(exchange={"size": "1Gi"} | exchange, **spec)
    pinned = admission.pin_defaults(training, BUILT_IN)
    assert (pinned.status.exchange_access, pinned.spec.has_hub) == (access, access == "Served")
    edited = pinned.replace(spec=a_training(exchange={"size": "1Gi"}, **BASE).spec)
    assert admission.pin_defaults(edited, BUILT_IN).spec.has_hub == (access == "Served")


def test_the_status_says_that_a_member_is_copying_its_files():
    cluster = start()
    cluster.fail_to_start(cluster.active_tasks(Role.TRAIN)[0], "CopyingFiles")
    status = cluster.settle().training.status
    assert (status.phase, status.reason) == ("Training", "CopyingFiles")
