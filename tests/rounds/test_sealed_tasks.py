"""Tests that all participants of a sealed round get the same task, which they sign."""

from dataclasses import replace

from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role, encode_task
from tests.support.rounds.world import a_world, sealed

BEFORE, AFTER = {"minimum": 3, "deadline": "1h"}, {"minimum": 4, "deadline": "2h"}


def signed_tasks(world, number):
    """The different training tasks of a round, without what belongs to one participant."""
    tasks = [w.task for i, w in world.made.items() if (i.role, i.round) == (Role.TRAIN, number)]
    return {encode_task(replace(task, participant="", attempt=0, output="")) for task in tasks}


def told_quorum(world, name):
    task = world.made[world.identity(name)].task
    return task.sealing["minimum"], task.deadline


def test_retries_resumptions_and_new_invitations_get_the_same_task_after_an_edit():
    world = a_world(**sealed(5, quorum=BEFORE, selection={"fraction": 0.6})).in_round(1)
    done, retried, _ = world.live()
    world.succeeds(done)
    world.fails(retried)
    world.edited(quorum=AFTER).settle()
    world.edited(suspend=True).settle().edited(suspend=False).settle().passes(minutes=6)
    world.settle().in_round(2)
    assert len(world.record(1).status.candidates) == 4
    assert len(signed_tasks(world, 1)) == 1
    assert told_quorum(world, world.live()[0].participant) == (4, 7200)


def test_an_edit_reaches_the_tasks_of_a_round_in_which_all_attempts_have_failed():
    world = a_world(**sealed(quorum=BEFORE)).in_round(1)
    for identity in world.live():
        world.fails(identity, Failure.DATA)
    world.settle().edited(quorum=AFTER).settle()
    assert {told_quorum(world, i.participant) for i in world.live()} == {(4, 7200)}


def test_the_operator_applies_an_edited_deadline_at_once():
    world = a_world(**sealed(quorum=BEFORE)).in_round(1)
    world.becomes_ready(world.identity("west"))
    world.settle().passes(minutes=20)
    world.edited(quorum={"minimum": 3, "deadline": "10m"}).settle()
    assert world.participant("west").state == "Late"


def test_an_edit_reaches_the_next_attempt_if_updates_are_not_sealed():
    world = a_world(quorum={"minimum": 2, "deadline": "1h"}).in_round(1)
    world.fails(world.identity("north"))
    world.edited(quorum={"minimum": 2, "deadline": "2h"}).settle().passes(minutes=1)
    assert world.made[world.settle().identity("north")].task.deadline == 7200


def test_a_round_that_an_earlier_version_began_is_pinned_without_new_attempts():
    world = a_world(**sealed(quorum=BEFORE)).in_round(1)
    world.records[world.record().name] = world.record().with_status(quorum=None)
    running = world.live()
    assert world.settle().live() == running
    world.fails(world.identity("west"))
    world.edited(quorum=AFTER).settle().passes(minutes=1)
    assert told_quorum(world.settle(), "west") == (3, 3600)
