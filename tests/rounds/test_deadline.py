"""Tests when a participant is late, and from when the time of quorum.deadline is counted."""

from dataclasses import replace
from datetime import timedelta

import pytest

from fedoperator.rounds.observed import Problem, WorkloadState
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster

QUORUM = {"minimum": 2, "deadline": "10m"}


def ready(cluster):
    for identity in cluster.active_tasks():
        cluster.mark_ready(identity)
    return cluster.settle()


def test_a_participant_is_late_one_deadline_after_its_pods_were_ready():
    cluster = ready(a_cluster(quorum=QUORUM).in_round(1))
    cluster.succeed(cluster.task("south"))
    cluster.succeed(cluster.task("east"))
    cluster.settle()
    cluster.advance_time(minutes=9, seconds=59)
    cluster.settle()
    assert cluster.participant("north").state == "Running"
    assert cluster.last_plan.wake_at == cluster.participant("north").started_at.replace(minute=10)
    cluster.advance_time(seconds=1)
    cluster.settle()
    assert cluster.participant("north").state == "Late"
    assert cluster.round().status.phase == "Aggregating"
    assert "north" not in {i.participant for i in cluster.active_tasks()}


def test_time_in_a_queue_does_not_count():
    cluster = a_cluster(quorum=QUORUM).in_round(1)
    cluster.advance_time(hours=5)
    cluster.settle()
    assert {p.state for p in cluster.round().status.participants} == {"Invited"}


def test_one_that_never_starts_holds_up_a_round_with_its_quorum_for_one_deadline_only():
    cluster = a_cluster(quorum=QUORUM).in_round(1)
    cluster.succeed(cluster.task("south"))
    cluster.succeed(cluster.task("east"))
    cluster.settle()
    cluster.advance_time(minutes=11)
    cluster.settle()
    assert cluster.participant("north").state == "Late"


def test_an_update_reported_while_the_operator_was_away_counts_even_past_the_deadline():
    cluster = ready(a_cluster(quorum=QUORUM).in_round(1))
    for identity in cluster.active_tasks():
        cluster.succeed(identity)
    cluster.advance_time(days=3)
    cluster.settle()
    assert len(cluster.round().status.candidates) == 3


def test_the_late_are_invited_again_if_the_quorum_is_missed():
    cluster = ready(a_cluster(quorum=QUORUM).in_round(1))
    cluster.advance_time(minutes=11)
    cluster.settle()
    assert cluster.training.status.reason == "QuorumMissed"
    cluster.advance_time(minutes=1)
    cluster.settle()
    assert {p.attempt for p in cluster.round().status.participants} == {2}


def test_a_late_update_is_not_counted_after_the_round_was_closed():
    cluster = ready(a_cluster(quorum=QUORUM).in_round(1))
    late = cluster.task("north")
    cluster.succeed(cluster.task("south"))
    cluster.succeed(cluster.task("east"))
    cluster.settle()
    cluster.advance_time(minutes=10)
    cluster.reconcile(crash_after=2)
    cluster.succeed(late)
    cluster.settle()
    assert [c.name for c in cluster.round().status.candidates] == ["east", "south"]


def test_pods_made_again_for_a_job_deleted_by_hand_have_a_clock_from_zero():
    cluster = ready(a_cluster(quorum=QUORUM).in_round(1))
    cluster.advance_time(minutes=2)
    deleted = cluster.task("north")
    del cluster.jobs[deleted]
    cluster.settle()
    cluster.fail_to_start(deleted, "Unschedulable")
    cluster.settle()
    assert (cluster.participant("north").state, cluster.participant("north").reason) == (
        "Invited",
        "Unschedulable",
    )
    cluster.advance_time(minutes=9)
    cluster.settle()
    assert cluster.participant("north").state == "Invited"


def test_pods_are_not_taken_for_new_ones_where_the_clock_of_the_cluster_is_a_little_ahead():
    cluster = a_cluster(quorum=QUORUM).in_round(1)
    north = cluster.task("north")
    ahead = cluster.now + timedelta(seconds=20)
    cluster.jobs[north] = replace(cluster.jobs[north], created_at=ahead)
    ready(cluster)
    cluster.jobs[north] = replace(cluster.jobs[north], state=WorkloadState.PENDING)
    cluster.settle()
    assert cluster.participant("north").state == "Running"


def test_who_is_late_because_its_node_is_gone_is_charged_with_nothing():
    cluster = ready(a_cluster(quorum=QUORUM).in_round(1))
    north = cluster.task("north")
    gone = Problem(reason="NodeNotReady", message="Node is not ready")
    cluster.jobs[north] = replace(cluster.jobs[north], state=WorkloadState.PENDING, problem=gone)
    cluster.settle()
    assert (cluster.participant("north").state, cluster.participant("north").reason) == (
        "Running",
        "NodeNotReady",
    )
    cluster.advance_time(minutes=11)
    late = cluster.settle().participant("north", 1)
    assert (late.state, late.failure) == ("Late", "Free")
    assert late.message.endswith("(10m): NodeNotReady: Node is not ready")


@pytest.mark.parametrize("role", [Role.TRAIN, Role.EVALUATE])
@pytest.mark.parametrize("has_started", [True, False])
@pytest.mark.parametrize(("is_rerun", "minutes_left"), [(False, 4), (True, 10)])
def test_a_pause_stops_the_deadline_and_a_rerun_restarts_it(
    role, has_started, is_rerun, minutes_left
):
    def state():
        tasks = cluster.settle().round(1).status.tasks()
        return next(task.state for its, task in tasks if (its, task.name) == (role, "north"))

    cluster = a_cluster(rounds=1, quorum=QUORUM, evaluation={"by": "Participants"}).in_round(1)
    while not cluster.active_tasks(role):
        cluster.succeed_all()
    cluster.succeed(cluster.task("south", role))
    cluster.succeed(cluster.task("east", role))
    if has_started:
        ready(cluster)
    for _ in range(2):
        cluster.settle().advance_time(minutes=3)
        cluster.pause(hours=8)
    cluster.restarted_at = cluster.now if is_rerun else None
    cluster.advance_time(minutes=minutes_left, seconds=-1)
    assert state() != "Late"
    cluster.advance_time(seconds=1)
    assert state() == "Late"
