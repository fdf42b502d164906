"""A training stays Blocked until an attempt succeeds, so that alerts see one unbroken stretch."""

import pytest

from fedoperator.rounds.observed import Failure
from fedoperator.rounds.status import stuck_tasks
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, a_training, sealed

HUB = {"base": {"hub": "org/tiny"}}


def reach(cluster: SimulatedCluster, role: Role) -> SimulatedCluster:
    while not cluster.settle().active_tasks(role):
        for task in cluster.active_tasks():
            cluster.succeed(task)
    return cluster


def fail(cluster: SimulatedCluster, role: Role, failure=Failure.COUNTED, reason="Broken") -> None:
    cluster.fail(cluster.active_tasks(role)[0], failure, reason)
    cluster.settle()


def retry(cluster: SimulatedCluster) -> None:
    cluster.advance_time(minutes=5)
    cluster.settle()


def state(cluster: SimulatedCluster) -> tuple[str, str]:
    return cluster.training.status.phase, cluster.training.status.reason


@pytest.mark.parametrize(
    ("role", "make"),
    [
        (Role.PREPARE, a_cluster),
        (Role.PREPARE, a_resident_cluster),
        (Role.FETCH, lambda: a_cluster(model=HUB)),
        (Role.INIT, a_cluster),
        (Role.GATHER, lambda: SimulatedCluster(training=a_training(**sealed()))),
        (Role.AGGREGATE, a_cluster),
    ],
)
def test_retries_of_a_task_that_holds_the_round_do_not_unblock_it(role, make):
    cluster = reach(make(), role)
    for _ in range(3):
        fail(cluster, role)
        assert state(cluster) == ("Blocked", "Broken")
        assert not stuck_tasks.is_trying_again(cluster.round().status)
        retry(cluster)
        assert state(cluster) == ("Blocked", "Broken")
        cluster.mark_ready(cluster.active_tasks(role)[0])
        assert state(cluster.settle()) == ("Blocked", "Broken")
        assert "trying again" in cluster.training.status.message
        assert stuck_tasks.is_trying_again(cluster.round().status)
    assert [event.reason for event in cluster.events if event.warning] == ["Broken"]
    cluster.succeed(cluster.active_tasks(role)[0])
    assert cluster.settle().training.status.phase != "Blocked"


def test_a_retry_that_had_to_wait_for_a_node_does_not_unblock_it_either():
    cluster = reach(a_cluster(), Role.INIT)
    fail(cluster, Role.INIT)
    retry(cluster)
    (task,) = cluster.active_tasks()
    cluster.fail_to_start(task, "Unschedulable")
    assert state(cluster.settle()) == ("Blocked", "Unschedulable")
    assert not stuck_tasks.is_trying_again(cluster.round().status)
    cluster.mark_ready(task)
    assert state(cluster.settle()) == ("Blocked", "Broken")


def test_sites_that_all_fail_at_the_initial_model_keep_it_blocked():
    sites = [{"name": name, "site": name} for name in ("north", "south")]
    training = a_training(sites, quorum={"minimum": 1, "deadline": "1h"})
    cluster = reach(SimulatedCluster(training=training), Role.INIT)
    fail(cluster, Role.INIT)
    assert state(cluster) == ("Initialising", "InitialModelReassigned")
    for name in ("south", "north", "south"):
        fail(cluster, Role.INIT)
        retry(cluster)
        assert state(cluster) == ("Blocked", "Broken")
        assert cluster.training.status.message.startswith(f"participant {name}: ")


def test_an_eviction_does_not_block_the_next_attempt():
    cluster = reach(a_cluster(), Role.INIT)
    fail(cluster, Role.INIT, Failure.FREE, "Disrupted")
    retry(cluster)
    assert state(cluster) == ("Initialising", "")


def test_a_resumed_training_starts_unblocked():
    cluster = reach(a_cluster(), Role.INIT)
    fail(cluster, Role.INIT)
    retry(cluster.edit_spec(suspend=True).settle().edit_spec(suspend=False))
    assert state(cluster) == ("Initialising", "")
