"""Suspending a training deletes its running pods at once, and loses no results."""

import pytest

from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster


def test_suspend_deletes_unfinished_jobs_and_resume_starts_the_next_attempt_uncounted():
    cluster = a_cluster().in_round(1)
    cluster.succeed(cluster.task("north"))
    cluster.edit_spec(suspend=True).settle()
    assert (cluster.active_tasks(), cluster.training.status.phase) == ([], "Suspended")
    cluster.edit_spec(suspend=False).settle()
    assert [(i.participant, i.attempt) for i in cluster.active_tasks()] == [
        ("east", 2),
        ("south", 2),
    ]
    assert {p.failures for p in cluster.round().status.participants} == {0}
    assert [e.reason for e in cluster.events][-2:] == ["Suspended", "Resumed"]
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_who_begins_suspended_makes_nothing_before_it_is_resumed():
    cluster = a_cluster(suspend=True).settle()
    assert (cluster.created, cluster.training.status.phase) == ([], "Suspended")
    cluster.edit_spec(suspend=False).settle()
    assert [(i.role, i.attempt) for i in cluster.active_tasks()] == [(Role.PREPARE, 1)]
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_first_participant_changed_while_suspended_makes_the_initial_model_after_the_resume():
    cluster = a_cluster().succeed_all()
    cluster.fail(cluster.task("north", Role.INIT))
    cluster.edit_spec(suspend=True, participants=[{"name": "south"}, {"name": "east"}])
    cluster.settle()  # `settle` also checks that another reconcile would change nothing
    assert cluster.active_tasks() == []
    cluster.edit_spec(suspend=False).settle()
    cluster.succeed_all(Role.PREPARE)
    assert [(i.role, i.participant) for i in cluster.active_tasks()] == [(Role.INIT, "south")]


def test_an_aggregation_finishes_first_and_no_round_follows_it():
    cluster = a_cluster().in_round(1).succeed_all(Role.TRAIN)
    cluster.edit_spec(suspend=True).settle()
    assert (cluster.training.status.phase, len(cluster.active_tasks())) == ("Aggregating", 1)
    cluster.succeed(cluster.active_tasks()[0])
    cluster.settle()
    status = cluster.training.status
    assert (status.phase, status.global_model.round, cluster.active_tasks()) == ("Suspended", 1, [])


def test_a_round_that_is_complete_is_not_aggregated_while_suspended():
    cluster = a_cluster().in_round(1)
    for identity in cluster.active_tasks():
        cluster.succeed(identity)
    cluster.edit_spec(suspend=True).settle()
    assert cluster.active_tasks() == []
    cluster.edit_spec(suspend=False).settle()
    assert [i.role for i in cluster.active_tasks()] == [Role.AGGREGATE]


def test_no_clock_runs_while_suspended():
    cluster = a_cluster(quorum={"minimum": 2, "deadline": "10m"}).in_round(1)
    for identity in cluster.active_tasks():
        cluster.mark_ready(identity)
    cluster.settle()
    cluster.succeed(cluster.task("south"))
    cluster.succeed(cluster.task("east"))
    cluster.settle()
    cluster.edit_spec(suspend=True).settle()
    cluster.advance_time(hours=3)
    cluster.settle()
    cluster.edit_spec(suspend=False).settle()
    assert cluster.task("north").attempt == 2
    cluster.advance_time(minutes=9)
    cluster.settle()
    assert cluster.participant("north").state == "Invited"


def test_suspending_twice_at_every_moment_still_ends_well():
    cluster = a_cluster(rounds=2, evaluation={"by": "Participants"}).settle()
    for _ in range(12):
        cluster.edit_spec(suspend=True).settle()
        cluster.advance_time(minutes=1)
        cluster.edit_spec(suspend=False).settle().succeed_all()
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_failure_after_many_suspensions_is_tried_again_as_soon_as_any_first_one():
    cluster = a_cluster().in_round(1)
    for _ in range(9):
        cluster.edit_spec(suspend=True).settle()
        cluster.edit_spec(suspend=False).settle()
    cluster.fail(cluster.task("north"))
    cluster.settle()
    assert (cluster.participant("north").not_before - cluster.now).total_seconds() == 2


@pytest.mark.parametrize("role", [Role.INIT, Role.TRAIN])
def test_a_script_that_is_fixed_while_suspended_gets_another_attempt(role):
    cluster = a_cluster().settle().succeed_all(Role.PREPARE)
    if role is Role.TRAIN:
        cluster.succeed_all(Role.INIT)
    for identity in cluster.active_tasks(role):
        cluster.fail(identity, Failure.CONTRACT, "NoSubmit")
    cluster.edit_spec(suspend=True, trainer={"image": "mended", "command": ["train"]}).settle()
    assert cluster.training.status.phase == "Suspended"
    cluster.edit_spec(suspend=False).settle()
    assert {i.attempt for i in cluster.active_tasks(role)} == {2}
    assert cluster.run_to_end().training.status.phase == "Succeeded"
