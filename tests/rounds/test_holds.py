"""No deadline runs while a task is held, and it gets a whole one afterwards. It is 10 minutes."""

import pytest

from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import a_cluster

QUORUM = {"minimum": 1, "deadline": "10m"}


def meet_quorum():
    """A round in which north has reported, and neither south nor east has started."""
    cluster = a_cluster(quorum=QUORUM).in_round(1)
    cluster.succeed(cluster.task("north"))
    return cluster.settle()


def find_state(cluster, name="south", role=Role.TRAIN, number=1):
    tasks = cluster.round(number).status.tasks()
    return next(task.state for its, task in tasks if (its, task.name) == (role, name))


def wait(cluster, minutes):
    cluster.settle().advance_time(minutes=minutes)
    cluster.settle()


def count_minutes_until_late(cluster, **task):
    """Let time pass from one wake-up of the operator to the next."""
    began = cluster.settle().now
    while find_state(cluster, **task) != "Late":
        assert (cluster.now - began).days == 0, "it is never late"
        cluster.now = cluster.last_plan.wake_at
        cluster.settle()
    return (cluster.now - began).total_seconds() / 60


def test_a_queued_task_has_a_whole_deadline_from_its_admission():
    cluster = meet_quorum()
    cluster.mark_queued(south := cluster.task("south"))
    wait(cluster, 500)
    assert cluster.participant("south").turn_at is None
    cluster.admit(south)
    assert count_minutes_until_late(cluster) == 10


@pytest.mark.parametrize("reason", ["Inadmissible", "AwaitingTurn"])
def test_a_task_that_waits_for_its_turn_is_never_late(reason):
    cluster = meet_quorum()
    cluster.fail_to_start(cluster.task("south"), reason)
    wait(cluster, 500)
    assert find_state(cluster) == "Invited"


@pytest.mark.parametrize(
    ("reason", "minutes"),
    [("", 10), ("Unschedulable", 10), ("FailedCreate", 10), ("ImagePullFailed", 1)],
)
def test_only_a_task_that_may_lack_room_is_held_until_another_ends(reason, minutes):
    cluster = meet_quorum()
    cluster.mark_ready(east := cluster.task("east"))
    cluster.fail_to_start(cluster.task("south"), reason)
    wait(cluster, 9)
    cluster.succeed(east)
    assert count_minutes_until_late(cluster) == minutes


def test_a_late_task_makes_room_too():
    cluster = meet_quorum()
    cluster.mark_ready(cluster.task("east"))
    cluster.fail_to_start(cluster.task("south"), "Unschedulable")
    assert count_minutes_until_late(cluster) == 20


def test_a_lack_of_room_that_nobody_will_end_is_no_hold():
    cluster = meet_quorum()
    cluster.fail_to_start(cluster.task("south"), "Unschedulable")
    assert count_minutes_until_late(cluster) == 10


def test_a_suspension_gives_a_whole_new_deadline():
    cluster = meet_quorum()
    wait(cluster, 9)
    wait(cluster.edit_spec(suspend=True), 500)
    assert count_minutes_until_late(cluster.edit_spec(suspend=False)) == 10


@pytest.mark.parametrize("names", [["south"], ["south", "east"]])
def test_pods_that_keep_being_evicted_become_late_even_if_they_take_turns(names):
    cluster = meet_quorum()
    if "east" not in names:
        cluster.succeed(cluster.task("east"))
    for minute in range(30):
        for key in cluster.settle().active_tasks(Role.TRAIN):
            if key.round == 1 and minute % 4 == 2 * names.index(key.participant):
                cluster.evict(key)
            elif key.round == 1:
                cluster.mark_ready(key)
        wait(cluster, 1)
    assert [find_state(cluster, name) for name in names] == ["Late"] * len(names)


def test_a_pod_that_is_queued_again_after_each_eviction_becomes_late():
    cluster = meet_quorum()
    cluster.succeed(cluster.task("east"))
    while find_state(cluster.settle()) != "Late":
        assert cluster.participant("south", 1).attempt < 15
        cluster.mark_queued(south := cluster.task("south"))
        wait(cluster, 1)
        cluster.admit(south)
        cluster.settle().evict(south)
        wait(cluster, 5)


def test_a_lost_hub_moves_the_deadline_but_not_the_start():
    cluster = a_resident_cluster(2, quorum=QUORUM).in_round(1)
    cluster.mark_ready(south := cluster.task("south"))
    began = cluster.now
    wait(cluster, 9)
    cluster.jobs.pop(cluster.hub)
    wait(cluster, 30)
    cluster.succeed(*cluster.active_tasks(Role.PREPARE))
    cluster.settle().mark_ready(south)
    assert cluster.settle().participant("south").started_at == began
    assert count_minutes_until_late(cluster) == 10


def lack_room_for_fine_tuning():
    cluster = a_cluster(1, rounds=1, quorum=QUORUM, personalization={"fineTune": {}}).settle()
    while not cluster.active_tasks(Role.PERSONALIZE):
        cluster.succeed_all()
    cluster.fail_to_start(cluster.task("north", Role.PERSONALIZE), "Unschedulable")
    return cluster


def test_a_fine_tuning_without_a_node_is_held_for_at_most_ten_deadlines():
    cluster = lack_room_for_fine_tuning()
    assert count_minutes_until_late(cluster, name="north", role=Role.PERSONALIZE) == 110


def test_a_fine_tuning_that_has_got_its_node_has_a_whole_deadline_to_start():
    cluster = lack_room_for_fine_tuning()
    wait(cluster, 95)
    cluster.fail_to_start(cluster.task("north", Role.PERSONALIZE), "PullingImage")
    assert count_minutes_until_late(cluster, name="north", role=Role.PERSONALIZE) == 10
