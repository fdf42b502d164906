"""A training whose hub serves the exchange volume has a hub whatever its pods are."""

import pytest

from fedoperator.api.pod_defaults import BUILT_IN
from fedoperator.api.status import TrainingStatus
from fedoperator.rounds.jobs import admission
from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import ResidentCluster
from tests.support.rounds.simulator import START, a_training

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
@pytest.mark.parametrize("stop", [ResidentCluster.evict, ResidentCluster.delete_pod])
def test_the_update_of_a_stopped_pod_counts_under_its_own_number(pods, number, stop):
    cluster = start(pods=pods).in_round(number)
    first, second = stop_north(cluster, stop)
    assert {first, second} <= set(cluster.reconcile().uploads)
    cluster.succeed(second, attempt=1)
    cluster.in_round(number + 1)
    north = cluster.participant("north", number)
    assert (north.state, north.attempt, north.failures) == ("Accepted", 2, 0)
    assert [one.attempt for one in cluster.round(number).status.candidates] == [1, 1]


def stop_north(cluster, stop=ResidentCluster.evict):
    """The attempt that is stopped, and the next one."""
    cluster.mark_ready(first := cluster.task("north"))
    stop(cluster.settle(), first)
    cluster.settle().advance_time(minutes=1)
    return first, cluster.settle().task("north")


@pytest.mark.promise
@pytest.mark.parametrize("made_in", [1, 2])
def test_a_rejected_update_is_not_accepted_again(made_in):
    cluster = start()
    _, second = stop_north(cluster)
    cluster.succeed(second, attempt=made_in)
    cluster.succeed(cluster.task("south"))
    (aggregation,) = cluster.settle().active_tasks(Role.AGGREGATE)
    verdicts = {"verdicts": "N.", "reasons": {"N": "NotFinite"}}
    cluster.fail(aggregation, Failure.VERDICTS, "TooFewAccepted", **verdicts)
    cluster.settle().advance_time(minutes=1)
    third = cluster.settle().task("north")
    assert min(key.attempt for key in cluster.reconcile().uploads) == made_in + 1
    cluster.succeed(third, attempt=made_in)
    assert [one.attempt for one in cluster.settle().round(1).status.candidates] == [3, 1]


def test_a_lost_result_is_asked_for_again_if_the_update_may_have_an_earlier_number():
    members = [{"name": name, "scratch": {"claimName": name}} for name in ("north", "south")]
    cluster = start().edit_spec(participants=members).settle()
    cluster.succeed(stop_north(cluster)[1], silent=True)
    cluster.succeed(cluster.task("south"), silent=True)
    tasks = cluster.settle().round(1).status.participants
    assert [(task.state, task.failures) for task in tasks] == [("Retrying", 0), ("Reported", 0)]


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
