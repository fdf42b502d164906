"""A hub that dies says why, until another one has done the work that killed it."""

import pytest

from fedoperator.rounds.observed import Failure, Problem
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import ResidentCluster, a_resident_cluster

FULL = Problem(reason="ExchangeFull", message="an upload has filled the exchange volume")


def train(number):
    cluster = a_resident_cluster(2).in_round(number)
    for key in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(key)
    return cluster.settle()


def start_next_hub(cluster):
    """Return each phase and reason that the training has meanwhile."""
    seen = set()
    for _ in range(3):
        status = cluster.settle().training.status
        seen.add((status.phase, status.reason))
        cluster.advance_time(minutes=3)
        for key in cluster.settle().active_tasks(Role.PREPARE):
            cluster.succeed(key)
    assert cluster.hub is not None
    return seen


def fill_volume(cluster):
    cluster._fail_job(cluster.hub, Failure.FREE, FULL, ended_at=cluster.now)


@pytest.mark.parametrize("number", [1, 2])
def test_the_second_death_blocks_the_training_until_the_updates_have_arrived(number):
    cluster = train(number)
    fill_volume(cluster)
    assert start_next_hub(cluster) == {("Training", "ExchangeFull")}
    for _ in range(2):
        fill_volume(cluster)
        assert start_next_hub(cluster) == {("Blocked", "ExchangeFull")}
    assert FULL.message in cluster.training.status.message
    warnings = [event.reason for event in cluster.events if event.warning]
    assert warnings == ["HubDied", "HubDied", "ExchangeFull", "HubDied"]
    status = cluster.succeed_all(Role.TRAIN).training.status
    assert (status.phase, status.reason) == ("Aggregating", "")


@pytest.mark.parametrize("stop", [ResidentCluster.evict, ResidentCluster.delete_pod])
def test_an_eviction_stays_quiet(stop):
    cluster = train(2)
    for _ in range(3):
        stop(cluster, cluster.hub)
        assert start_next_hub(cluster) == {("Training", "")}
    assert not any(event.warning for event in cluster.events)


def test_a_hub_whose_job_is_deleted_is_not_blamed_for_an_earlier_one():
    cluster = train(1)
    fill_volume(cluster)
    start_next_hub(cluster)
    del cluster.in_round(2).jobs[cluster.hub]
    assert start_next_hub(cluster) == {("Training", "")}
