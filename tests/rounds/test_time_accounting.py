"""Tests the seconds of each phase and the accelerator time of the round's pods, which a
FederatedRound records.
"""

from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, a_spec

GPUS = {**a_spec()["trainer"], "nodes": 2, "resources": {"limits": {"nvidia.com/gpu": 4}}}


def all_ready(cluster: SimulatedCluster) -> SimulatedCluster:
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    return cluster.settle()


def trained(
    cluster: SimulatedCluster, *, measured: float = 30, **passes: float
) -> SimulatedCluster:
    """Let all participants train in the current round. passes: the time for which the participants'
    pods are ready. measured: the seconds of training that each pod reports.
    """
    all_ready(cluster).advance_time(**passes)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.succeed(identity, seconds=measured)
    return cluster.settle()


def test_each_phase_of_a_round_has_its_seconds():
    cluster = a_cluster().in_round(1)
    trained(cluster, minutes=1)
    cluster.advance_time(seconds=5)
    cluster.succeed_all(Role.AGGREGATE)
    assert cluster.round(1).status.durations == {"Training": 60, "Aggregating": 5}


def test_suspended_time_does_not_count_as_training():
    cluster = a_cluster().in_round(1)
    all_ready(cluster).advance_time(seconds=10)
    cluster.edit_spec(suspend=True).settle()
    cluster.advance_time(hours=2)
    cluster.edit_spec(suspend=False).settle()
    trained(cluster)
    durations = cluster.round(1).status.durations
    assert (durations["Training"], durations["Suspended"]) == (10, 7200)


def test_suspended_time_does_not_count_as_evaluation():
    cluster = a_cluster(rounds=2, evaluation={"by": "Participants"}).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    for _ in range(2):
        cluster.advance_time(seconds=10)
        cluster.edit_spec(suspend=True).settle()
        cluster.advance_time(hours=2)
        cluster.edit_spec(suspend=False).settle()
    cluster.advance_time(seconds=5)
    cluster.succeed_all(Role.EVALUATE)
    assert cluster.round(1).status.durations["Evaluating"] == 25


def test_accelerators_are_held_while_pods_are_ready_and_used_while_they_train():
    cluster = a_cluster(trainer=GPUS).in_round(1)
    trained(cluster, measured=45, minutes=1)
    accelerators = cluster.round(1).status.accelerators
    assert (accelerators.held, accelerators.used) == (3 * 8 * 60, 3 * 8 * 45)


def test_finished_pods_use_no_time_however_late_the_next_reconcile_is():
    cluster = all_ready(a_cluster(trainer=GPUS).in_round(1))
    cluster.advance_time(minutes=1)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.succeed(identity, seconds=45)
    cluster.advance_time(hours=10)
    cluster.settle()
    assert cluster.round(1).status.accelerators.held == 3 * 8 * 60


def test_a_failed_attempt_counts_as_unused_accelerator_time():
    cluster = a_cluster(trainer=GPUS).in_round(1)
    all_ready(cluster).advance_time(minutes=2)
    cluster.fail(cluster.task("north"), Failure.COUNTED)
    cluster.settle()
    accelerators = cluster.round(1).status.accelerators
    assert (accelerators.held, accelerators.used) == (8 * 120, 0)


def test_without_accelerators_there_is_nothing_to_count():
    cluster = trained(a_cluster().in_round(1), minutes=1)
    assert cluster.round(1).status.accelerators is None
