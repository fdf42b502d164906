"""Tests that pods that cannot start are replaced after an edit of the spec, and get the edited
fields.
"""

from collections.abc import Callable

import pytest

from fedtrain.contract import Role
from tests.support.rounds.resident_world import a_resident_world
from tests.support.rounds.world import World, a_world

EITHER_WORLD = pytest.mark.parametrize("make", [a_world, a_resident_world])
JUDGE = {"name": "judge", "data": {"claimName": "misspelt"}}
MENDED = {"name": "judge", "data": {"claimName": "judges-data"}}


def with_an_evaluator_that_is_asked(make: Callable[..., World]) -> World:
    world = make(rounds=2, evaluation={"evaluator": JUDGE}).in_round(1)
    while not world.live(Role.EVALUATE):
        world.all_succeed(Role.TRAIN)
        world.all_succeed(Role.AGGREGATE)
    return world


@EITHER_WORLD
def test_an_evaluator_whose_claim_was_misspelt_starts_once_that_is_mended(make):
    world = with_an_evaluator_that_is_asked(make)
    judge = world.identity("judge", Role.EVALUATE)
    world.cannot_start(judge, "ClaimMissing")
    world.settle()
    world.edited(evaluation={"evaluator": MENDED}).settle()
    assert world.identity("judge", Role.EVALUATE) == judge, "it costs no attempt"
    assert world.made[judge].data.claim_name == "judges-data"
    assert world.jobs[judge].problem is None


@EITHER_WORLD
def test_who_is_at_work_ends_it_whatever_is_edited(make):
    world = with_an_evaluator_that_is_asked(make)
    judge = world.identity("judge", Role.EVALUATE)
    world.becomes_ready(judge)
    world.settle()
    job = world.jobs[judge].uid
    world.edited(evaluation={"evaluator": MENDED}).settle()
    assert world.jobs[judge].uid == job


def test_an_aggregation_that_no_node_has_room_for_starts_once_it_asks_for_less():
    too_much, less = ({"resources": {"requests": {"memory": m}}} for m in ("9Ti", "9Gi"))
    world = a_world(aggregation=too_much).in_round(1).all_succeed(Role.TRAIN)
    fold = world.identity("", Role.AGGREGATE)
    world.cannot_start(fold, "Unschedulable")
    world.settle()
    world.edited(aggregation=less).settle()
    assert world.jobs[fold].problem is None


@EITHER_WORLD
def test_an_image_is_mended_though_nobody_looked_while_suspended(make):
    world = make(rounds=1).in_round(1)
    for identity in world.live(Role.TRAIN):
        world.cannot_start(identity)
    world.settle()
    world.edited(suspend=True, trainer={"image": "mended", "command": ["torchrun", "train.py"]})
    world.edited(suspend=False).settle()
    assert {world.made[i].trainer.image for i in world.live(Role.TRAIN)} == {"mended"}
