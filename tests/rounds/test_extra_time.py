"""A slow participant that the quorum needs gets more time, instead of the same limit for ever."""

import cProfile
import pstats
from datetime import timedelta
from unittest import mock

import pytest

from fedoperator.cli import hints
from fedoperator.rounds.decide import decide
from fedoperator.rounds.observed import AttemptKey, WorkloadState
from fedoperator.rounds.participants import extra_time
from fedoperator.rounds.status import outlook
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster, sealed
from tests.support.rounds.timed_histories import NAMES, History, play
from tests.support.rounds.timed_world import TimedWorld, a_readme_cluster, assert_complete

QUORUM = {"minimum": 2, "deadline": "1h"}
FIRST_ATTEMPT = AttemptKey(Role.TRAIN, 1, "north", 1)


def start_north(cluster):
    cluster.advance_time(minutes=5)  # the longest back-off
    cluster.mark_ready(cluster.settle().task("north"))
    return cluster.settle()


def measure_hours(cluster):
    """Let north's next attempt run until it is late, and return how long it was given."""
    start = start_north(cluster).now
    cluster.now = cluster.last_plan.wake_at
    assert cluster.settle().participant("north").state == "Late"
    return (cluster.now - start).total_seconds() / 3600


def a_round_that_needs_north():
    cluster = a_cluster(2, quorum=QUORUM).in_round(1)
    cluster.succeed(cluster.task("south"))
    return cluster


@pytest.mark.thorough
def test_the_readme_loses_one_attempt_in_ten_rounds_of_70_minutes():
    world = TimedWorld(a_readme_cluster(), {"north": 70}).run()
    assert_complete(world.cluster)
    assert world.cluster.training.status.progress == "10/10"
    assert world.stopped == [FIRST_ATTEMPT]
    assert "raise spec.quorum.deadline" in world.messages["QuorumMissed"]
    assert "quorum.minimum" not in world.messages["QuorumMissed"]
    assert "may take up to 2h" in world.messages["DeadlineExtended"]


def test_the_retries_stop_at_ten_deadlines_until_the_user_follows_the_advice():
    cluster = a_round_that_needs_north()
    assert [measure_hours(cluster) for _ in range(5)] == [1, 2, 4, 8, 10]
    assert "(10h)" in cluster.participant("north").message
    world = TimedWorld(cluster, {"north": 11 * 60}).run()
    status = cluster.training.status
    assert (status.phase, status.reason, cluster.active_tasks()) == ("Blocked", "TooSlow", [])
    assert "raise spec.quorum.deadline above 10h" in status.message
    cluster.edit_spec(quorum=QUORUM | {"deadline": "12h"})
    assert_complete(world.run().cluster)
    assert world.stopped == []


@pytest.mark.parametrize("cure", ["resume", "rerun"])
def test_a_run_gives_up_only_after_the_longest_attempt_and_a_cure_brings_one_more(cure):
    cluster = a_round_that_needs_north()
    for _ in range(5):
        is_last = measure_hours(cluster) == 10
        assert extra_time.will_extend(cluster.training.spec, cluster.round().status) != is_last
        assert outlook.is_hopeless(cluster.training, cluster.round(), {Role.TRAIN}) == is_last
    if cure == "resume":
        cluster.edit_spec(suspend=True).settle().edit_spec(suspend=False)
    else:
        cluster.restarted_at = cluster.now
    assert measure_hours(cluster.settle()) == 10
    assert cluster.training.status.reason == "TooSlow"


def test_members_that_are_all_a_little_slow_lose_one_attempt_and_no_update():
    minutes = {name: [70 + 2 * number] * 4 for number, name in enumerate(NAMES)}
    outcome = play(History(minimum=2, minutes=minutes, checkpoint_every=1))
    assert outcome.updates == dict.fromkeys(NAMES, 4)
    assert outcome.lost_attempts == dict.fromkeys(NAMES, 1)


@pytest.mark.parametrize("nodes", [2, 3])
def test_slow_members_that_take_turns_stay_in_the_training(nodes):
    minutes = {name: [70 + 2 * number] * 4 for number, name in enumerate(NAMES)}
    outcome = play(History(minimum=2, minutes=minutes, checkpoint_every=1, nodes=nodes))
    # Those that had a node first are stopped in round 1, when nobody has more time yet.
    assert sorted(outcome.updates.values()) == [3] * nodes + [4] * (5 - nodes)


def a_round_in_which_north_has_earned(hours, starting=NAMES[:3], quorum=QUORUM):
    """Round 2 of three members, of which some have just started."""
    cluster = a_cluster(3, quorum=quorum).in_round(2)
    rnd = cluster.round()
    status = rnd.status.replace(time_limits={"north": hours * 3600.0})
    cluster.rounds[rnd.name] = rnd.replace(status=status)
    for name in starting:
        cluster.mark_ready(cluster.task(name))
    return cluster.settle()


@pytest.mark.parametrize(
    ("quorum_after", "late_after"), [(0, 60), (20, 80), (170, 230), (200, 240), (None, 240)]
)
def test_another_member_has_that_limit_until_one_deadline_after_the_quorum(
    quorum_after, late_after
):
    cluster = a_round_in_which_north_has_earned(hours=4)
    start = cluster.now
    if quorum_after is not None:
        cluster.advance_time(minutes=quorum_after)
        cluster.succeed(cluster.task("north"))
        cluster.succeed(cluster.task("south"))
    assert cluster.settle().participant("east").state == "Running"
    assert cluster.last_plan.wake_at == start + timedelta(minutes=late_after)
    cluster.now = cluster.last_plan.wake_at
    assert cluster.settle().participant("east").state == "Late"


@pytest.mark.parametrize(("quorum_after", "minutes"), [(20, 80), (200, 120)])
def test_a_late_starter_has_as_long_as_the_others_but_at_most_two_deadlines(quorum_after, minutes):
    cluster = a_round_in_which_north_has_earned(hours=4, starting=["north", "south"])
    cluster.advance_time(minutes=quorum_after)
    cluster.succeed(cluster.task("north"))
    cluster.succeed(cluster.task("south"))
    cluster.settle().advance_time(minutes=30)
    cluster.mark_ready(cluster.task("east"))
    assert cluster.settle().last_plan.wake_at == cluster.now + timedelta(minutes=minutes)


def test_one_hang_does_not_exclude_a_member_that_only_shares_the_longest_limit():
    cluster = a_round_in_which_north_has_earned(hours=10, quorum=QUORUM | {"minimum": 3})
    cluster.advance_time(hours=9)
    cluster.succeed(cluster.task("north"))
    cluster.succeed(cluster.task("east"))
    cluster.settle().advance_time(hours=1)
    assert cluster.settle().participant("south").state == "Late"
    cluster.advance_time(minutes=5)
    assert cluster.settle().task("south").attempt == 2


def test_a_removed_member_takes_its_limit_with_it():
    cluster = a_round_in_which_north_has_earned(hours=4)
    cluster.edit_spec(participants=[{"name": "south"}, {"name": "east"}]).settle()
    assert cluster.training.status.reason != "DeadlineExtended"
    cluster.advance_time(hours=1)
    assert cluster.settle().participant("south").state == "Late"


def test_the_status_blames_only_the_member_that_has_earned_the_limit():
    cluster = a_round_in_which_north_has_earned(hours=4)
    cluster.succeed(cluster.task("north"))
    status = cluster.settle().training.status
    assert status.reason == "DeadlineExtended"
    assert [name for name in NAMES if name in status.message] == ["north"]


def test_a_member_that_has_used_the_shared_time_keeps_as_much_as_it_needed():
    cluster = a_round_in_which_north_has_earned(hours=8)
    cluster.advance_time(minutes=50)
    cluster.succeed(cluster.task("east"))
    cluster.settle().advance_time(minutes=80)
    cluster.succeed(cluster.task("south"))
    assert cluster.settle().round().status.time_limits == {"north": 8 * 3600, "south": 4 * 3600}


def test_a_member_that_was_never_late_has_time_for_its_baseline_and_fine_tuning():
    """South starts later than north, whose lateness therefore gives it more time."""
    evaluation = {"by": "Participants", "baselines": ["Alone"]}
    cluster = a_readme_cluster(rounds=3, pods="PerRound", evaluation=evaluation).in_round(1)
    cluster.mark_ready(cluster.task("north"))
    cluster.settle().advance_time(minutes=30)
    world = TimedWorld(cluster, {"north": 100, "south": 100}).run()
    assert world.stopped == [FIRST_ATTEMPT]
    assert_complete(cluster)


def test_on_miss_fail_keeps_the_deadline_even_of_a_participant_that_had_more():
    cluster = a_round_that_needs_north()
    measure_hours(cluster)
    start_north(cluster).edit_spec(quorum=QUORUM | {"onMiss": "Fail"}).advance_time(hours=1)
    assert cluster.settle().training.status.phase == "Failed"


def test_a_lost_node_earns_no_extra_time():
    cluster = start_north(a_round_that_needs_north())
    cluster._replace(FIRST_ATTEMPT, state=WorkloadState.PENDING)
    cluster.fail_to_start(FIRST_ATTEMPT, "NodeLost")
    cluster.advance_time(hours=1)
    assert cluster.settle().participant("north").state == "Late"
    assert measure_hours(cluster) == 1


@pytest.mark.parametrize("writes", [1, 2, 3])
def test_the_limit_survives_a_crash_and_a_quick_retry_but_not_a_quick_round(writes):
    cluster = a_round_that_needs_north()
    measure_hours(cluster)
    start_north(cluster).succeed_all()
    cluster.succeed(cluster.task("", Role.AGGREGATE))
    cluster.reconcile(crash_after=writes)
    assert cluster.settle().round(2).status.time_limits == {"north": 7200}
    assert cluster.in_round(3).round().status.time_limits is None


def test_all_attempts_of_a_sealed_round_sign_the_same_deadline():
    cluster = a_cluster(**sealed(3, rounds=1, quorum=QUORUM | {"minimum": 3}))
    assert TimedWorld(cluster, {"north": 70}).run().stopped == [FIRST_ATTEMPT]
    assert_complete(cluster)
    tasks = [one.task for key, one in cluster.workloads.items() if key.role is Role.TRAIN]
    assert {task.deadline for task in tasks} == {3600}


@pytest.mark.parametrize("on_miss", ["Retry", "Fail"])
def test_the_first_miss_announces_the_extra_time(on_miss):
    cluster = a_cluster(2, quorum=QUORUM | {"onMiss": on_miss}).in_round(1)
    cluster.succeed(cluster.task("south"))
    measure_hours(cluster)
    assert ("twice the time" in cluster.training.status.message) == (on_miss == "Retry")


def test_mere_lateness_leaves_no_log_of_a_failure():
    def suggest_logs():
        return hints.format_failure_logs(cluster.training, [cluster.round()], "digits", "")

    cluster = a_round_that_needs_north()
    measure_hours(cluster)
    assert not suggest_logs()
    start_north(cluster)
    assert not suggest_logs()
    cluster.fail(cluster.task("north"))
    cluster.settle()
    assert suggest_logs()


def test_the_late_ones_are_not_searched_again_for_each_task_without_a_node(monkeypatch):
    """That took `decide` five seconds with 500 participants."""
    names = [{"name": f"m{number}"} for number in range(40)]
    cluster = a_cluster(names, quorum={"minimum": 10, "deadline": "1h"}).in_round(1)
    keys = cluster.active_tasks(Role.TRAIN)
    for key in keys[:10]:
        cluster.mark_ready(key)
    for key in keys[20:]:
        cluster.fail_to_start(key, "Unschedulable")
    cluster.settle().advance_time(minutes=61)
    for key in keys[10:20]:
        cluster.succeed(key)
    cluster.settle().advance_time(minutes=61)
    find_limit = mock.Mock(wraps=extra_time.find_limit)
    monkeypatch.setattr(extra_time, "find_limit", find_limit)
    decide(cluster.training, [cluster.round()], cluster.observed(), cluster.now)
    assert 0 < find_limit.call_count <= 5 * len(names)


def count_calls_of_a_decision(members):
    """The calls of Python functions, while all members train and each has a longer limit."""
    cluster = a_cluster(members, quorum={"deadline": "1h"}).in_round(1)
    for task in cluster.active_tasks():
        cluster.mark_ready(task)
    first, rnd = cluster.settle().rounds.values()
    limits = {task.name: 7200.0 for task in rnd.status.participants}
    rounds = (first, rnd.replace(status=rnd.status.replace(time_limits=limits)))
    observed = cluster.observed()
    with cProfile.Profile() as profile:
        decide(cluster.training, rounds, observed, cluster.now)
    return pstats.Stats(profile).total_calls


def test_a_decision_grows_no_faster_than_the_members():
    assert count_calls_of_a_decision(80) < 4 * count_calls_of_a_decision(20)
