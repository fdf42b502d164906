"""Nobody can report without the hub, so its absence makes nobody late."""

from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import ResidentCluster, a_resident_cluster


def lose_hub(cluster: ResidentCluster, minutes: int) -> None:
    """Remove the hub, and start the next one only after its pod has waited for the disk."""
    cluster.jobs.pop(cluster.hub)
    for _ in range(minutes):
        cluster.settle().advance_time(minutes=1)
    (hub,) = cluster.settle().active_tasks(Role.PREPARE)
    cluster.succeed(hub)
    cluster.settle()


def train_for_five_minutes():
    cluster = a_resident_cluster(2, quorum={"deadline": "10m", "minimum": 1}).in_round(1)
    tasks = cluster.active_tasks(Role.TRAIN)
    for key in tasks:
        cluster.mark_ready(key)
    cluster.settle().advance_time(minutes=5)
    return cluster, tasks


def list_states(cluster: ResidentCluster, number: int = 1) -> list[tuple[str, int]]:
    return [(task.state, task.attempt) for task in cluster.round(number).status.participants]


def test_updates_that_were_finished_during_the_outage_count():
    cluster, tasks = train_for_five_minutes()
    lose_hub(cluster, minutes=12)
    for key in tasks:
        cluster.succeed(key)
    assert list_states(cluster.in_round(2)) == [("Accepted", 1)] * 2


def test_the_tasks_say_what_they_wait_for():
    cluster, _ = train_for_five_minutes()
    cluster.jobs.pop(cluster.hub)
    assert {task.reason for task in cluster.settle().round(1).status.participants} == {"HubAway"}


def test_a_member_that_hangs_is_late_one_deadline_after_the_hub_is_back():
    cluster, (north, south) = train_for_five_minutes()
    lose_hub(cluster, minutes=12)
    cluster.mark_ready(south)
    cluster.succeed(north)
    cluster.settle().advance_time(minutes=9)
    assert list_states(cluster.settle()) == [("Reported", 1), ("Running", 1)]
    cluster.advance_time(minutes=1)
    assert list_states(cluster.settle())[1] == ("Late", 1)


def test_a_member_that_has_not_started_is_not_late_while_the_next_hub_waits():
    cluster = a_resident_cluster(2, quorum={"deadline": "10m", "minimum": 1}).in_round(2)
    north, _ = cluster.active_tasks(Role.TRAIN)
    cluster.succeed(north)
    lose_hub(cluster.settle(), minutes=12)
    assert list_states(cluster, 2) == [("Reported", 1), ("Invited", 1)]
