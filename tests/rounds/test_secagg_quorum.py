"""Tests that all participants of a sealed round get the same task, which they sign."""

from dataclasses import replace

from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role, encode_task
from tests.support.rounds.simulator import a_cluster, sealed

BEFORE, AFTER = {"minimum": 3, "deadline": "1h"}, {"minimum": 4, "deadline": "2h"}


def signed_tasks(cluster, number):
    """The different training tasks of a round, without what belongs to one participant."""
    tasks = [
        w.task for i, w in cluster.workloads.items() if (i.role, i.round) == (Role.TRAIN, number)
    ]
    return {encode_task(replace(task, participant="", attempt=0, output="")) for task in tasks}


def told_quorum(cluster, name):
    task = cluster.workloads[cluster.task(name)].task
    return task.sealing["minimum"], task.deadline


def test_retries_resumptions_and_new_invitations_get_the_same_task_after_an_edit():
    cluster = a_cluster(**sealed(5, quorum=BEFORE, selection={"fraction": 0.6})).in_round(1)
    done, retried, _ = cluster.active_tasks()
    cluster.succeed(done)
    cluster.fail(retried)
    cluster.edit_spec(quorum=AFTER).settle()
    cluster.edit_spec(suspend=True).settle().edit_spec(suspend=False).settle().advance_time(
        minutes=6
    )
    cluster.settle().in_round(2)
    assert len(cluster.round(1).status.candidates) == 4
    assert len(signed_tasks(cluster, 1)) == 1
    assert told_quorum(cluster, cluster.active_tasks()[0].participant) == (4, 7200)


def test_an_edit_reaches_the_tasks_of_a_round_in_which_all_attempts_have_failed():
    cluster = a_cluster(**sealed(quorum=BEFORE)).in_round(1)
    for identity in cluster.active_tasks():
        cluster.fail(identity, Failure.DATA)
    cluster.settle().edit_spec(quorum=AFTER).settle()
    assert {told_quorum(cluster, i.participant) for i in cluster.active_tasks()} == {(4, 7200)}


def test_the_operator_applies_an_edited_deadline_at_once():
    cluster = a_cluster(**sealed(quorum=BEFORE)).in_round(1)
    cluster.mark_ready(cluster.task("west"))
    cluster.settle().advance_time(minutes=20)
    cluster.edit_spec(quorum={"minimum": 3, "deadline": "10m"}).settle()
    assert cluster.participant("west").state == "Late"


def test_an_edit_reaches_the_next_attempt_if_updates_are_not_sealed():
    cluster = a_cluster(quorum={"minimum": 2, "deadline": "1h"}).in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.edit_spec(quorum={"minimum": 2, "deadline": "2h"}).settle().advance_time(minutes=1)
    assert cluster.workloads[cluster.settle().task("north")].task.deadline == 7200


def test_a_round_that_an_earlier_version_began_is_pinned_without_new_attempts():
    cluster = a_cluster(**sealed(quorum=BEFORE)).in_round(1)
    cluster.rounds[cluster.round().name] = cluster.round().with_status(quorum=None)
    running = cluster.active_tasks()
    assert cluster.settle().active_tasks() == running
    cluster.fail(cluster.task("west"))
    cluster.edit_spec(quorum=AFTER).settle().advance_time(minutes=1)
    assert told_quorum(cluster.settle(), "west") == (3, 3600)
