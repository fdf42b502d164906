"""Tests the operator's action, reason and counter for all cases of docs/reference/failures.md that
have no test file of their own.
"""

from datetime import timedelta

import pytest

from fedoperator.rounds.attempts import retry
from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.simulator import SimulatedCluster, a_cluster, sealed

EVERYTHING = {
    "evaluation": {"by": "Participants", "baselines": ["Alone"]},
    "personalization": {"fineTune": {}},
}


def at(role: Role) -> SimulatedCluster:
    """A training at the first moment at which a task of the given role runs."""
    is_sealed = role in (Role.GATHER, Role.OPEN)
    cluster = a_cluster(rounds=1, **sealed()) if is_sealed else a_cluster(2, rounds=1, **EVERYTHING)
    if role is Role.FETCH:
        cluster = a_cluster(rounds=1, model={"base": {"hub": "org/tiny"}})
    if role is Role.OUTPUT:
        cluster = a_cluster(rounds=1, output={"claimName": "models"}).in_round(1)
    if role is Role.SCORE:
        cluster.counting = {"north", "south"}
    cluster.settle()
    for _ in range(9):
        if cluster.active_tasks(role):
            return cluster
        cluster.succeed_all()
    raise AssertionError(f"nothing of role {role} ever runs")


@pytest.mark.thorough
@pytest.mark.parametrize("role", [role for role in Role if role is not Role.AGGREGATE])
def test_suspend_deletes_running_jobs_in_every_phase_and_costs_no_retry(role):
    cluster = at(role)
    before = cluster.active_tasks()
    cluster.edit_spec(suspend=True).settle()
    status = cluster.training.status
    assert (cluster.active_tasks(), status.phase, status.reason) == ([], "Suspended", "Suspended")
    cluster.edit_spec(suspend=False).settle()
    later = 2 if role is Role.OUTPUT else 1  # the output gets a new attempt for each edit
    assert [(i.role, i.participant, i.attempt) for i in cluster.active_tasks()] == [
        (i.role, i.participant, i.attempt + later) for i in before
    ]
    assert role is not Role.OUTPUT or cluster.round().status.output.failures == 0
    assert {p.failures for p in cluster.round().status.participants} <= {0}
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_full_exchange_is_charged_to_nobody_and_blocks_once_it_holds_up_the_round():
    cluster = a_cluster(retries=0).in_round(1)
    cluster.fail(cluster.task("north"), Failure.FREE, "ExchangeFull")
    cluster.settle()
    north = cluster.participant("north")
    assert (north.state, north.reason, north.failures) == ("Retrying", "ExchangeFull", 0)
    assert cluster.training.status.phase == "Training"
    cluster.fail(cluster.task("south"), Failure.FREE, "ExchangeFull")
    cluster.settle()
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Blocked", "ExchangeFull")
    waits = []
    for _ in range(9):
        cluster.now = max(p.not_before or cluster.now for p in cluster.round().status.participants)
        cluster.settle()
        for name in ("north", "south"):
            cluster.fail(cluster.task(name), Failure.FREE, "ExchangeFull")
        cluster.settle()
        waits.append(cluster.participant("north").not_before - cluster.now)
    assert waits == [timedelta(seconds=min(4 * 2**n, 300)) for n in range(9)]
    assert {p.failures for p in cluster.round().status.participants} == {0}
    cluster.advance_time(minutes=5)
    assert cluster.run_to_end().training.status.phase == "Succeeded"


@pytest.mark.parametrize("reason", ["Disrupted", "NodeLost", "PodRejected"])
def test_a_problem_that_the_next_attempt_fixes_does_not_block(reason):
    cluster = a_cluster(2, retries=0).in_round(1)
    cluster.fail(cluster.task("north"), Failure.FREE, reason)
    cluster.settle()
    assert (cluster.training.status.phase, cluster.training.status.reason) == ("Training", "")
    assert (cluster.participant("north").reason, cluster.participant("north").failures) == (
        reason,
        0,
    )


def test_an_aggregation_backs_off_by_itself():
    cluster = a_cluster().in_round(1).succeed_all(Role.TRAIN)
    for attempt in range(1, 10):
        (aggregation,) = cluster.active_tasks(Role.AGGREGATE)
        assert aggregation.attempt == attempt
        cluster.fail(aggregation, Failure.COUNTED, "OOMKilled")
        cluster.settle()
        status = cluster.training.status
        assert (status.phase, status.reason) == ("Blocked", "OOMKilled")
        due = cluster.round().status.aggregation.not_before
        assert due - cluster.now == retry.backoff(attempt)
        cluster.now = due
        cluster.settle()
    assert {p.failures for p in cluster.round().status.participants} == {0}
    assert {p.state for p in cluster.round().status.participants} == {"Reported"}


def test_a_deadline_given_in_the_middle_of_a_round_holds_from_where_its_pods_ran():
    cluster = a_cluster().in_round(1)
    for identity in cluster.active_tasks():
        cluster.mark_ready(identity)
    cluster.settle()
    for name in ("south", "east"):
        cluster.succeed(cluster.task(name))
    cluster.advance_time(minutes=20)
    cluster.settle()
    assert cluster.participant("north").state == "Running"
    cluster.edit_spec(quorum={"minimum": 2, "deadline": "15m"}).settle()
    north = cluster.participant("north")
    assert (north.state, north.reason, north.failure) == ("Late", "Late", "Counted")


def test_a_leader_with_a_slower_clock_waits_no_longer_than_its_own_deadline():
    cluster = a_cluster(quorum={"minimum": 2, "deadline": "10m"}).in_round(1)
    for identity in cluster.active_tasks():
        cluster.mark_ready(identity)
    cluster.settle()
    for name in ("south", "east"):
        cluster.succeed(cluster.task(name))
    cluster.settle()
    cluster.advance_time(hours=-5)
    cluster.settle()
    assert cluster.participant("north").started_at == cluster.now
    cluster.advance_time(minutes=10)
    cluster.settle()
    assert cluster.participant("north").state == "Late"


def test_a_leader_with_a_faster_clock_collects_results_before_it_applies_the_deadline():
    cluster = a_cluster(quorum={"minimum": 2, "deadline": "10m"}).in_round(1)
    for identity in cluster.active_tasks():
        cluster.mark_ready(identity)
    cluster.settle()
    for identity in cluster.active_tasks():
        cluster.succeed(identity)
    cluster.advance_time(hours=5)
    cluster.settle()
    assert {p.state for p in cluster.round().status.participants} == {"Reported"}


def test_a_back_off_that_a_clock_ahead_wrote_is_not_waited_for():
    cluster = a_cluster(2, retries=1).in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.settle()
    cluster.advance_time(hours=-5)
    cluster.settle()
    assert (cluster.task("north").attempt, cluster.participant("north").failures) == (2, 1)


@pytest.mark.parametrize("role", [Role.PREPARE, Role.INIT, Role.TRAIN])
def test_pulling_an_image_is_shown_and_blocks_nothing(role):
    cluster = at(role)
    for key in cluster.active_tasks(role):
        cluster.fail_to_start(key, "PullingImage")
    status = cluster.settle().training.status
    assert (status.phase != "Blocked", status.reason) == (True, "PullingImage")
