"""Another participant stands in for one that cannot start, and the sample stays the limit."""

from datetime import timedelta
from typing import Any

import pytest

from fedoperator.rounds.observed import STARTUP_GRACE, Failure
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import SimulatedCluster, a_cluster

HOUR = timedelta(hours=1)
LIMITS = pytest.mark.parametrize(
    ("quorum", "limit"), [({"deadline": "2h"}, 2 * HOUR), ({}, HOUR / 2)], ids=["2h", "none"]
)


def a_sample(members: int = 8, invited: int = 2, **changes: Any) -> SimulatedCluster:
    spec = {"selection": {"fraction": invited / members}, "quorum": {}} | changes
    return a_cluster(members, **spec).in_round(1)


def list_training(cluster: SimulatedCluster) -> list[str]:
    return [key.participant for key in cluster.settle().active_tasks(Role.TRAIN)]


def hold_up_first(cluster: SimulatedCluster, reason: str, role: Role = Role.TRAIN) -> str:
    """Let the first task fail to start and the others succeed. Returns its participant."""
    first, *others = cluster.active_tasks(role)
    cluster.fail_to_start(first, reason)
    for key in others:
        cluster.succeed(key)
    cluster.settle()
    return first.participant


def wait(cluster: SimulatedCluster, time: timedelta) -> SimulatedCluster:
    """Let the time pass, and then the longest back-off."""
    cluster.now += time
    cluster.settle().advance_time(minutes=5)
    return cluster.settle()


@LIMITS
@pytest.mark.parametrize(
    "reason", ["Unschedulable", "ImagePullFailed", "ClaimMissing", "VolumeNodeConflict"]
)
def test_another_stands_in_after_one_deadline_and_nobody_waits_a_second_one(quorum, limit, reason):
    cluster = a_sample(quorum=quorum)
    absent = hold_up_first(cluster, reason)
    cluster.now += limit - STARTUP_GRACE / 2
    assert list_training(cluster) == [absent]
    assert cluster.last_plan.wake_at == cluster.now + STARTUP_GRACE / 2
    (other,) = list_training(wait(cluster, STARTUP_GRACE / 2))
    assert other not in cluster.round().spec.invited
    assert cluster.succeed_all().round().status.phase == "Aggregating"
    task = cluster.participant(absent)
    assert (task.state, task.reason) == ("Dropped", "Replaced")
    (event,) = (one for one in cluster.events if one.reason == "Replaced")
    assert reason in task.message
    assert absent in event.message


@LIMITS
@pytest.mark.parametrize("reason", ["", "Queued", "PullingImage", "Inadmissible"])
def test_nobody_stands_in_for_a_task_on_its_way_or_in_a_queue(quorum, limit, reason):
    cluster = a_sample(quorum=quorum)
    slow = hold_up_first(cluster, reason)
    assert list_training(wait(cluster, 20 * limit)) == [slow]


def test_nobody_stands_in_for_a_task_that_waits_for_the_node_of_another():
    cluster = a_sample()
    running, waiting = cluster.active_tasks(Role.TRAIN)
    cluster.mark_ready(running)
    cluster.fail_to_start(waiting, "Unschedulable")
    assert wait(cluster, 9 * HOUR).active_tasks(Role.TRAIN) == [running, waiting]


@LIMITS
def test_a_site_that_is_away_costs_its_round_one_deadline(quorum, limit):
    sites = [{"name": name, "site": name} for name in "abcd"]
    cluster = a_cluster(sites, selection={"fraction": 0.5}, quorum=quorum).in_round(1)
    for key in cluster.active_tasks(Role.TRAIN):
        cluster._replace(key, at_site=True)
    away = hold_up_first(cluster, "SiteAway")
    assert list_training(wait(cluster, limit / 2)) == [away]
    assert away not in list_training(wait(cluster, limit / 2))
    assert cluster.succeed_all().round().status.phase == "Aggregating"


def test_resident_pods_that_cannot_start_make_way_for_those_of_a_stand_in():
    cluster = a_resident_cluster(4, selection={"fraction": 0.25}, quorum={}).in_round(1)
    absent = hold_up_first(cluster, "ImagePullFailed")
    (other,) = list_training(wait(cluster, HOUR))
    assert {key.participant for key in cluster.resident_jobs()} == {other} != {absent}


@pytest.mark.parametrize("seed", range(4))
def test_a_member_that_lost_its_last_round_is_the_last_to_stand_in(seed):
    cluster = a_sample(3, selection={"fraction": 0.3, "seed": seed})
    (first,) = cluster.active_tasks(Role.TRAIN)
    cluster.fail(first, Failure.DATA)
    (present,) = list_training(wait(cluster, timedelta()))
    assert hold_up_first(cluster.in_round(2), "ClaimMissing") not in (first.participant, present)
    assert list_training(wait(cluster, HOUR)) == [present]


def test_a_member_that_cannot_start_keeps_its_turn_once():
    cluster = a_sample(5, 1)
    absent = hold_up_first(cluster, "Unschedulable")
    assert hold_up_first(wait(cluster, HOUR).in_round(2), "Unschedulable") == absent
    assert absent not in list_training(wait(cluster, HOUR).in_round(3))


def test_a_slow_member_gets_its_extra_time_before_another_stands_in():
    cluster = a_sample(4, 1, quorum={"deadline": "1h"})
    (slow,) = list_training(cluster)
    for hours in (1, 2, 4):
        cluster.mark_ready(cluster.task(slow))
        assert list_training(wait(cluster.settle(), hours * HOUR)) == [slow]
    assert cluster.participant(slow).attempt == 4


def test_only_a_deadline_limits_how_long_an_owner_may_take_to_consent():
    cluster = a_sample()
    asked = hold_up_first(cluster, "ConsentMissing")
    assert list_training(wait(cluster, 72 * HOUR)) == [asked]
    assert asked not in list_training(wait(cluster.edit_spec(quorum={"deadline": "1h"}), HOUR))


@pytest.mark.parametrize("on_miss", ["Retry", "Fail"])
@pytest.mark.parametrize(("members", "invited"), [(8, 2), (3, 2), (2, 1)])
def test_a_full_cluster_gets_no_more_tasks_than_the_sample(members, invited, on_miss):
    cluster = a_sample(members, invited, quorum={"onMiss": on_miss})
    for _ in range(3 * members):
        assert len(list_training(cluster)) == invited
        for key in cluster.active_tasks(Role.TRAIN):
            cluster.fail_to_start(key, "Unschedulable")
        assert cluster.settle().training.status.reason == "Unschedulable"
        wait(cluster, HOUR)
    assert min(task.attempt for task in cluster.round().status.participants) > 1
    assert cluster.succeed_all().succeed_all().round(1).status.accepted.startswith(f"{invited}/")
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_stand_in_whose_job_is_refused_gets_a_whole_deadline():
    cluster = a_sample(2, 1)
    absent = hold_up_first(cluster, "ImagePullFailed")
    key = wait(cluster, HOUR).task(*cluster.training.spec.by_name.keys() - {absent})
    cluster.fail_to_start(key, "FailedCreate")
    job = cluster.jobs.pop(key)
    cluster.problems[job.name] = job.problem
    for _ in range(2):
        cluster.advance_time(minutes=10)
        cluster.reconcile(crash_after=2)  # before it creates the Job again
    assert cluster.participant(key.participant).state == "Invited"


def test_crashes_do_not_double_the_tasks_of_a_sample():
    cluster, tried = a_sample(4, 2), set()
    for _ in range(4):
        assert len(list_training(cluster)) == 2
        for key in cluster.active_tasks(Role.TRAIN):
            tried.add((key.participant, key.attempt))
            cluster.fail(key, Failure.DATA)
        wait(cluster, timedelta())
    assert tried == {(name, n) for name in cluster.training.spec.by_name for n in (1, 2)}


def test_a_member_that_crashed_returns_if_its_stand_in_cannot_start():
    cluster = a_sample(2, 1)
    (first,) = cluster.active_tasks(Role.TRAIN)
    cluster.fail(first, Failure.DATA)
    hold_up_first(wait(cluster, timedelta()), "ClaimMissing")
    assert list_training(wait(cluster, HOUR)) == [first.participant]


@pytest.mark.parametrize("role", [Role.TRAIN, Role.EVALUATE])
@pytest.mark.parametrize(
    ("members", "changes", "is_awaited"),
    [
        (10, {"quorum": {}}, False),
        (4, {"quorum": {"minimum": 1}, "selection": {"fraction": 0.5}}, False),
        (9, {"quorum": {}}, True),
        (10, {"quorum": {"minimum": 1}}, True),  # which every training before 0.11.0 has stored
    ],
)
def test_without_a_deadline_a_round_gives_up_on_a_member_that_it_does_not_need(
    role, members, changes, is_awaited
):
    cluster = a_cluster(members, rounds=1, evaluation={}, **changes).in_round(1)
    while not cluster.active_tasks(role):
        cluster.succeed_all()
    absent = hold_up_first(cluster, "ImagePullFailed", role)
    assert wait(cluster, HOUR / 3).task(absent, role)
    assert bool(wait(cluster, HOUR / 6).active_tasks(role)) == is_awaited


@LIMITS
def test_the_next_hosted_member_makes_the_initial_model_if_the_first_cannot_start(quorum, limit):
    members = [{"name": "north"}, {"name": "far", "site": "far"}, {"name": "south"}]
    cluster = a_cluster(members, selection={"fraction": 0.5}, quorum=quorum).settle().succeed_all()
    assert hold_up_first(cluster, "ClaimMissing", Role.INIT) == "north"
    assert wait(cluster, limit / 2).task("north", Role.INIT)
    assert wait(cluster, limit / 2).task("south", Role.INIT)
    assert "InitialModelReassigned" in [event.reason for event in cluster.events]
    assert cluster.in_round(1).round(0).status.init.name == "south"


def test_without_a_deadline_an_evaluation_waits_for_a_full_cluster():
    cluster = a_sample(rounds=1, evaluation={}).succeed_all().succeed_all()
    for key in cluster.active_tasks(Role.EVALUATE):
        cluster.fail_to_start(key, "Unschedulable")
    assert len(wait(cluster, 9 * HOUR).active_tasks(Role.EVALUATE)) == 8


@LIMITS
def test_a_task_that_has_waited_for_a_node_gets_a_whole_deadline_to_start(quorum, limit):
    cluster = a_sample(quorum=quorum)
    running, waiting = cluster.active_tasks(Role.TRAIN)
    cluster.mark_ready(running)
    cluster.fail_to_start(waiting, "Unschedulable")
    wait(cluster, limit * 0.8).succeed(running)
    cluster.settle().fail_to_start(waiting, "ImagePullFailed")
    assert list_training(wait(cluster.settle(), limit / 2)) == [waiting.participant]
    assert waiting.participant not in list_training(wait(cluster, limit))


@pytest.mark.parametrize("role", [Role.TRAIN, Role.EVALUATE])
def test_a_brief_outage_after_a_long_download_costs_a_site_nothing(role):
    sites = [{"name": f"p{n}", "site": f"p{n}"} for n in range(10)]
    changes = {"selection": {"fraction": 0.5}, "quorum": {}, "rounds": 1, "evaluation": {}}
    cluster = a_cluster(sites, **changes).in_round(1)
    while not cluster.active_tasks(role):
        cluster.succeed_all()
    slow = hold_up_first(cluster, "Downloading", role)
    key = wait(cluster, HOUR).task(slow, role)
    cluster.fail_to_start(key, "SiteAway")
    assert wait(cluster.settle(), HOUR / 4).active_tasks(role) == [key]
    assert key not in wait(cluster, HOUR / 2).active_tasks(role)
