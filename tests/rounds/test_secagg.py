"""Tests how the sealed updates of a round are added up, and how the key holders open the sum."""

from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.world import a_world, sealed


def in_opening(**changes):
    """A simulated training in round 1, after its sealed updates were added up."""
    world = a_world(**sealed(**changes)).in_round(1)
    world.all_succeed(Role.TRAIN)
    assert world.record().status.phase == "Gathering"
    world.all_succeed(Role.GATHER)
    assert world.record().status.phase == "Opening"
    return world


def asked(world):
    """Key holder → the masks that it has to sum."""
    return {i.participant: world.made[i].task.sealing["seeds"] for i in world.live(Role.OPEN)}


def test_two_key_holders_open_the_sum_of_a_round():
    world = in_opening()
    assert asked(world) == {"north": ["south", "east"], "south": ["north"]}
    world.all_succeed(Role.OPEN)
    (identity,) = world.live()
    task = world.made[identity].task
    assert task.role is Role.AGGREGATE
    assert task.sealing == {
        "bound": 1.0,
        "parties": 4,
        "gathered": "global/1/gathered-1",
        "openings": [["north", 1], ["south", 1]],
    }
    world.to_the_end()
    assert world.training.status.phase == "Succeeded"


def test_the_pods_of_a_key_holder_never_run_the_script():
    world = in_opening()
    workload = world.made[world.identity("north", Role.OPEN)]
    assert workload.trainer.image == "digits"
    assert workload.trainer.command is None
    assert workload.secret == "north"
    assert workload.nodes == 1


def test_another_key_holder_takes_the_place_of_a_missing_one():
    world = in_opening(retries=0)
    world.succeeds(world.identity("south", Role.OPEN))
    world.fails(world.identity("north", Role.OPEN))
    world.settle()
    assert asked(world) == {"south": ["east"], "east": ["south"]}
    world.all_succeed(Role.OPEN)
    (identity,) = world.live()
    assert sorted(world.made[identity].task.sealing["openings"]) == [
        ["east", 1],
        ["south", 1],
        ["south", 2],
    ]


def test_a_round_waits_for_two_missing_key_holders():
    world = in_opening(retries=0)
    for name in ("north", "south"):
        world.fails(world.identity(name, Role.OPEN))
    world.settle()
    status = world.training.status
    assert (status.phase, status.reason) == ("Blocked", "KeyHoldersAway")
    assert "QuorumMissed" not in {event.reason for event in world.events}
    assert status.message.startswith("2 of 3 key holders are missing: north (ScriptFailed), south")
    world.passes(minutes=1)
    world.settle()
    world.to_the_end()
    assert world.training.status.phase == "Succeeded"


def test_an_invalid_sealed_update_is_left_out():
    world = a_world(**sealed()).in_round(1)
    world.all_succeed(Role.TRAIN)
    (gathering,) = world.live()
    world.succeeds(gathering, verdicts="..a.", reasons={"a": "DigestMismatch"})
    world.settle()
    record = world.record()
    assert record.status.phase == "Opening"
    assert [c.name for c in record.status.candidates] == ["east", "north", "west"]
    assert world.participant("south").reason == "DigestMismatch"


def test_an_update_that_is_signed_with_another_key_is_gathered_again_without_it():
    world = in_opening()
    for name in ("north", "south"):
        identity = world.identity(name, Role.OPEN)
        world.fails(identity, Failure.VERDICTS, "NotSigned", unsigned=["west"])
    world.settle()
    assert world.participant("west").reason == "NotSigned"
    (gathering,) = world.live()
    assert (gathering.role, gathering.attempt) == (Role.GATHER, 2)
    assert [name for name, _ in world.made[gathering].task.candidates] == ["east", "north", "south"]
    world.to_the_end()
    assert world.training.status.phase == "Succeeded"


def test_an_opening_that_cannot_be_used_is_asked_of_others():
    world = in_opening()
    world.all_succeed(Role.OPEN)
    (aggregation,) = world.live()
    world.fails(aggregation, Failure.VERDICTS, "OpeningInvalid", verdicts="a.", reasons={"a": "x"})
    world.settle()
    assert world.record().status.phase == "Opening"
    assert asked(world) == {"south": ["east"], "east": ["south"]}
    world.to_the_end()
    assert world.training.status.phase == "Succeeded"


def test_a_sum_with_an_unclipped_update_changes_no_quarantine():
    world = in_opening(quarantine={"after": 1, "rounds": 5})
    world.all_succeed(Role.OPEN)
    (aggregation,) = world.live()
    world.succeeds(aggregation, verdicts="aaaa", reasons={"a": "SumOutOfBound"})
    world.settle()
    assert {p.reason for p in world.record(1).status.participants} == {"SumOutOfBound"}
    assert world.record(2).spec.quarantined == {}


def test_a_late_key_holder_leaves_time_for_the_next_one():
    world = in_opening(quorum={"minimum": 3, "deadline": "10m"})
    world.succeeds(world.identity("south", Role.OPEN))
    world.passes(minutes=11)
    world.settle()
    assert set(asked(world)) == {"south", "east"}
    world.to_the_end()
    assert world.training.status.phase == "Succeeded"


def test_a_suspended_training_asks_no_key_holder():
    world = a_world(**sealed()).in_round(1)
    world.all_succeed(Role.TRAIN)
    (gathering,) = world.live()
    world.succeeds(gathering)
    world.edited(suspend=True).settle()
    assert world.live() == []
    world.edited(suspend=False).to_the_end()
    assert world.training.status.phase == "Succeeded"


def test_key_holders_are_asked_in_turn():
    world = in_opening(retries=0)
    for _ in range(4):
        for identity in world.live(Role.OPEN):
            if identity.participant == "north" or (
                identity.participant == "east" and identity.attempt == 1
            ):  # the key holder north always fails, and east fails once
                world.fails(identity)
            else:
                world.succeeds(identity)
        world.settle()
        world.passes(minutes=6)
        world.settle()
    assert world.record(1).status.phase in ("Aggregating", "Published")


def test_each_of_two_key_holders_opens_its_own_mask():
    world = in_opening(holders=2)
    trained = [w.task for i, w in world.made.items() if i.role is Role.TRAIN]
    assert {tuple(task.sealing["holders"]) for task in trained} == {("north", "south")}
    assert asked(world) == {"north": ["north"], "south": ["south"]}
    world.all_succeed(Role.OPEN)
    (aggregation,) = world.live()
    assert world.made[aggregation].task.sealing["openings"] == [["north", 1], ["south", 1]]
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_a_round_waits_for_both_of_two_key_holders():
    world = in_opening(holders=2, retries=0)
    world.succeeds(world.identity("south", Role.OPEN))
    world.fails(world.identity("north", Role.OPEN))
    status = world.settle().training.status
    assert (status.phase, status.reason) == ("Blocked", "KeyHoldersAway")
    assert "north" in status.message
    assert "south" not in status.message
    assert world.live() == []
    world.passes(minutes=1)
    assert asked(world.settle()) == {"north": ["north"]}
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_one_of_two_key_holders_that_cannot_start_blocks_the_round():
    world = in_opening(holders=2, quorum={"minimum": 3, "deadline": "10m"})
    world.succeeds(world.identity("south", Role.OPEN))
    world.cannot_start(world.identity("north", Role.OPEN), "SiteAway")
    status = world.settle().training.status
    assert (status.phase, status.reason) == ("Blocked", "SiteAway")


def test_an_unusable_opening_is_asked_again_of_the_only_holder_of_its_mask():
    world = in_opening(holders=2).all_succeed(Role.OPEN)
    (aggregation,) = world.live()
    world.fails(aggregation, Failure.VERDICTS, "OpeningInvalid", verdicts="a.", reasons={"a": "x"})
    world.settle().passes(minutes=1)
    assert asked(world.settle()) == {"north": ["north"]}
    (aggregation,) = world.all_succeed(Role.OPEN).live()
    assert sorted(world.made[aggregation].task.sealing["openings"]) == [["north", 2], ["south", 1]]
