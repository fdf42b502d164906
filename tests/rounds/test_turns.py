"""Resident participants take turns if they do not all fit."""

import pytest

from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.timed_world import MINUTE, TimedWorld, a_readme_cluster, assert_complete

WITHOUT_SCRATCH = [{"name": name, "data": {"claimName": name}} for name in ("north", "south")]


def leave_south_waiting(cluster):
    """North has reported in round 1 and is idle, while south has no node."""
    cluster.in_round(1).fail_to_start(cluster.task("south"), "Unschedulable")
    cluster.succeed(cluster.task("north"))
    return cluster.settle()


def stops_idle_pods(cluster, after_minutes):
    cluster.advance_time(minutes=after_minutes)
    return cluster.settle().last_plan.idle_timeout is not None


@pytest.mark.parametrize(
    ("shortage", "lingers", "minimum"), [("Unschedulable", False, 2), ("FailedCreate", True, 1)]
)
def test_the_readme_loses_nothing_with_room_for_one(shortage, lingers, minimum):
    cluster = a_readme_cluster(rounds=2, quorum={"minimum": minimum, "deadline": "1h"})
    world = TimedWorld(cluster, {"north": 59}, nodes=1, shortage=shortage, lingers=lingers).run()
    assert_complete(cluster)
    assert len(cluster.round().status.personalization) == 2
    assert world.stopped == []
    assert "idleTimeout" in world.messages["AwaitingTurn"]
    assert [event.reason for event in cluster.events].count("TakingTurns") == 1


def test_only_the_first_turn_waits_for_an_autoscaler_and_pods_stay_once_there_is_room():
    cluster = leave_south_waiting(a_readme_cluster(evaluation=None))
    assert not stops_idle_pods(cluster, 9.9)
    assert stops_idle_pods(cluster, 0.1)
    world = TimedWorld(cluster, {"north": 1, "south": 1}, nodes=1).run(hours=0.5)
    first, second = (task.started_at for task in cluster.round(2).status.participants)
    assert MINUTE < abs(first - second) < 5 * MINUTE
    world.nodes = 2
    cluster.created.clear()
    assert_complete(world.run().cluster)
    assert len([key for key in cluster.created if key.role is Role.TRAIN]) <= 1


@pytest.mark.parametrize(
    ("changes", "keeps_state"),
    [
        ({}, False),
        ({"compression": {"codec": "BFloat16"}}, False),
        ({"compression": {"codec": "Int8"}}, True),
        ({"optimizerState": "Keep"}, True),
        ({"optimizerState": "Keep", "idleTimeout": "5m"}, True),
    ],
)
def test_no_pod_is_stopped_early_if_its_state_would_be_lost(changes, keeps_state):
    cluster = a_readme_cluster(evaluation=None, participants=WITHOUT_SCRATCH, **changes)
    leave_south_waiting(cluster).advance_time(minutes=10)
    assert (cluster.settle().last_plan.idle_timeout == 1) != keeps_state


def test_a_script_without_scratch_takes_turns_once_its_user_follows_the_advice():
    quorum = {"minimum": 2, "deadline": "1h"}
    cluster = a_resident_cluster(2, rounds=2, quorum=quorum, evaluation={})
    world = TimedWorld(cluster, {"north": 59, "south": 59}, nodes=1).run()
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Blocked", "Unschedulable")
    assert "spec.idleTimeout to 1m" in world.messages["Unschedulable"]
    cluster.edit_spec(idleTimeout="1m")
    assert_complete(world.run().cluster)


@pytest.mark.parametrize(("minimum", "state"), [(1, "Late"), (2, "Invited")])
def test_a_participant_that_fits_nowhere_is_late_or_blocks_after_its_turn(minimum, state):
    cluster = a_readme_cluster(evaluation=None, quorum={"minimum": minimum, "deadline": "5m"})
    leave_south_waiting(cluster)
    for minutes in (10, 1, 4.9):  # the first wait, north's time to exit, and the deadline
        cluster.advance_time(minutes=minutes)
        assert cluster.settle().participant("south", 1).state == "Invited"
    assert cluster.training.status.reason == "Unschedulable"
    cluster.advance_time(minutes=0.1)
    assert cluster.settle().participant("south", 1).state == state
