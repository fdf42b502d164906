"""Each participant's last failed Job outlasts later rounds and the training, for its log."""

import pytest

from fedoperator.rounds.observed import AttemptKey, Failure, WorkloadState
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import SimulatedCluster, a_cluster

both_kinds = pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])


def failed_jobs(cluster: SimulatedCluster) -> set[AttemptKey]:
    return {key for key, job in cluster.jobs.items() if job.state is WorkloadState.FAILED}


def fail(
    cluster: SimulatedCluster, name: str, number: int, failure: Failure = Failure.COUNTED
) -> AttemptKey:
    """Fail a participant's training in a round, and return the key of the Job that fails."""
    before = failed_jobs(cluster.in_round(number))
    cluster.fail(cluster.task(name), failure)
    (key,) = failed_jobs(cluster) - before
    cluster.settle()
    return key


@pytest.mark.thorough
@both_kinds
def test_only_the_last_failure_of_each_participant_outlasts_the_training(make):
    cluster = make(rounds=9, retries=0)
    fail(cluster, "north", 2)
    last = {fail(cluster, "south", 3), fail(cluster, "north", 5)}
    assert failed_jobs(cluster.run_to_end().settle()) == last
    cluster.advance_time(hours=1)
    assert failed_jobs(cluster.settle()) == last


@pytest.mark.thorough
@both_kinds
def test_an_eviction_does_not_displace_a_failure_that_has_a_log(make):
    cluster = make(rounds=9, retries=0)
    crashed = fail(cluster, "north", 2)
    fail(cluster, "north", 4, Failure.FREE)
    assert failed_jobs(cluster.run_to_end().settle()) == {crashed}


def test_a_failed_aggregation_is_kept_although_its_retry_succeeds():
    cluster = a_cluster(rounds=6).in_round(1).succeed_all(Role.TRAIN)
    (aggregation,) = cluster.active_tasks(Role.AGGREGATE)
    cluster.fail(aggregation)
    assert failed_jobs(cluster.settle().run_to_end().settle()) == {aggregation}


def test_a_failed_hub_is_kept_although_its_reports_are_gone():
    cluster = a_resident_cluster(rounds=9).in_round(4)
    hub = cluster.hub
    cluster._fail_job(hub, Failure.COUNTED, None)
    assert failed_jobs(cluster.settle().run_to_end().settle()) == {hub}


def test_the_failure_of_a_removed_participant_is_not_kept():
    cluster = a_cluster(rounds=9, retries=0)
    fail(cluster, "north", 2)
    others = [{"name": p.name} for p in cluster.training.spec.participants if p.name != "north"]
    cluster.in_round(3).edit_spec(participants=others)
    assert failed_jobs(cluster.run_to_end().settle()) == set()
