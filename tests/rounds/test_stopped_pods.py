"""What it costs a task if its pod is evicted or deleted, or crashes."""

import pytest

from tests.support.rounds.failed_jobs import NODE
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import a_cluster

KILLED, GONE = 137, None


def start(make):
    return make(2, retries=1, quorum={"minimum": 1}).in_round(2)


def stop_north(cluster, stop, **how):
    """Let north's pod run, stop it, and return the task once its back-off is over."""
    cluster.mark_ready(key := cluster.task("north"))
    cluster.settle()
    stop(key, **how)
    cluster.settle().advance_time(minutes=6)
    return cluster.settle().participant("north")


@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
@pytest.mark.parametrize("code", [75, KILLED, GONE])
def test_the_first_three_deleted_pods_are_free_however_they_end(make, code):
    cluster = start(make)
    tasks = [stop_north(cluster, cluster.delete_pod, code=code) for _ in range(5)]
    assert [task.failures for task in tasks] == [0, 0, 0, 1, 2]
    assert (tasks[-1].state, tasks[-1].reason) == ("Failed", "PodDeleted")
    assert cluster.training.status.failed_nodes is None


@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
def test_evictions_stay_free_and_leave_the_free_deletions(make):
    cluster = start(make)
    for _ in range(5):
        stop_north(cluster, cluster.evict)
    north = stop_north(cluster, cluster.delete_pod)
    assert (north.state, north.attempt, north.failures) == ("Invited", 7, 0)


@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
def test_a_pod_that_is_killed_without_being_deleted_counts_and_blames_its_node(make):
    cluster = start(make)
    assert stop_north(cluster, cluster.crash, code=KILLED).failures == 1
    assert cluster.training.status.failed_nodes == [NODE]
