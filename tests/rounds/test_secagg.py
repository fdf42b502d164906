"""Tests how the sealed updates of a round are added up, and how the key holders open the sum."""

from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster, sealed


def in_opening(**changes):
    """A simulated training in round 1, after its sealed updates were added up."""
    cluster = a_cluster(**sealed(**changes)).in_round(1)
    cluster.succeed_all(Role.TRAIN)
    assert cluster.round().status.phase == "Gathering"
    cluster.succeed_all(Role.GATHER)
    assert cluster.round().status.phase == "Opening"
    return cluster


def asked(cluster):
    """Key holder → the masks that it has to sum."""
    return {
        i.participant: cluster.workloads[i].task.sealing["seeds"]
        for i in cluster.active_tasks(Role.OPEN)
    }


def test_two_key_holders_open_the_sum_of_a_round():
    cluster = in_opening()
    assert asked(cluster) == {"north": ["south", "east"], "south": ["north"]}
    cluster.succeed_all(Role.OPEN)
    (identity,) = cluster.active_tasks()
    task = cluster.workloads[identity].task
    assert task.role is Role.AGGREGATE
    assert task.sealing == {
        "bound": 1.0,
        "parties": 4,
        "gathered": "global/1/gathered-1",
        "openings": [["north", 1], ["south", 1]],
    }
    cluster.run_to_end()
    assert cluster.training.status.phase == "Succeeded"


def test_the_pods_of_a_key_holder_never_run_the_script():
    cluster = in_opening()
    workload = cluster.workloads[cluster.task("north", Role.OPEN)]
    assert workload.trainer.image == "digits"
    assert workload.trainer.command is None
    assert workload.secret == "north"
    assert workload.nodes == 1


def test_another_key_holder_takes_the_place_of_a_missing_one():
    cluster = in_opening(retries=0)
    cluster.succeed(cluster.task("south", Role.OPEN))
    cluster.fail(cluster.task("north", Role.OPEN))
    cluster.settle()
    assert asked(cluster) == {"south": ["east"], "east": ["south"]}
    cluster.succeed_all(Role.OPEN)
    (identity,) = cluster.active_tasks()
    assert sorted(cluster.workloads[identity].task.sealing["openings"]) == [
        ["east", 1],
        ["south", 1],
        ["south", 2],
    ]


def test_a_round_waits_for_two_missing_key_holders():
    cluster = in_opening(retries=0)
    for name in ("north", "south"):
        cluster.fail(cluster.task(name, Role.OPEN))
    cluster.settle()
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Blocked", "KeyHoldersAway")
    assert "QuorumMissed" not in {event.reason for event in cluster.events}
    assert status.message.startswith("2 of 3 key holders are missing: north (ScriptFailed), south")
    cluster.advance_time(minutes=1)
    cluster.settle()
    cluster.run_to_end()
    assert cluster.training.status.phase == "Succeeded"


def test_an_invalid_sealed_update_is_left_out():
    cluster = a_cluster(**sealed()).in_round(1)
    cluster.succeed_all(Role.TRAIN)
    (gathering,) = cluster.active_tasks()
    cluster.succeed(gathering, verdicts="..a.", reasons={"a": "DigestMismatch"})
    cluster.settle()
    record = cluster.round()
    assert record.status.phase == "Opening"
    assert [c.name for c in record.status.candidates] == ["east", "north", "west"]
    assert cluster.participant("south").reason == "DigestMismatch"


def test_an_update_that_is_signed_with_another_key_is_gathered_again_without_it():
    cluster = in_opening()
    for name in ("north", "south"):
        identity = cluster.task(name, Role.OPEN)
        cluster.fail(identity, Failure.VERDICTS, "NotSigned", unsigned=["west"])
    cluster.settle()
    assert cluster.participant("west").reason == "NotSigned"
    (gathering,) = cluster.active_tasks()
    assert (gathering.role, gathering.attempt) == (Role.GATHER, 2)
    assert [name for name, _ in cluster.workloads[gathering].task.candidates] == [
        "east",
        "north",
        "south",
    ]
    cluster.run_to_end()
    assert cluster.training.status.phase == "Succeeded"


def test_an_opening_that_cannot_be_used_is_asked_of_others():
    cluster = in_opening()
    cluster.succeed_all(Role.OPEN)
    (aggregation,) = cluster.active_tasks()
    cluster.fail(aggregation, Failure.VERDICTS, "OpeningInvalid", verdicts="a.", reasons={"a": "x"})
    cluster.settle()
    assert cluster.round().status.phase == "Opening"
    assert asked(cluster) == {"south": ["east"], "east": ["south"]}
    cluster.run_to_end()
    assert cluster.training.status.phase == "Succeeded"


def test_a_sum_with_an_unclipped_update_changes_no_quarantine():
    cluster = in_opening(quarantine={"after": 1, "rounds": 5})
    cluster.succeed_all(Role.OPEN)
    (aggregation,) = cluster.active_tasks()
    cluster.succeed(aggregation, verdicts="aaaa", reasons={"a": "SumOutOfBound"})
    cluster.settle()
    assert {p.reason for p in cluster.round(1).status.participants} == {"SumOutOfBound"}
    assert cluster.round(2).spec.quarantined == {}


def test_a_late_key_holder_leaves_time_for_the_next_one():
    cluster = in_opening(quorum={"minimum": 3, "deadline": "10m"})
    cluster.succeed(cluster.task("south", Role.OPEN))
    cluster.advance_time(minutes=11)
    cluster.settle()
    assert set(asked(cluster)) == {"south", "east"}
    cluster.run_to_end()
    assert cluster.training.status.phase == "Succeeded"


def test_a_suspended_training_asks_no_key_holder():
    cluster = a_cluster(**sealed()).in_round(1)
    cluster.succeed_all(Role.TRAIN)
    (gathering,) = cluster.active_tasks()
    cluster.succeed(gathering)
    cluster.edit_spec(suspend=True).settle()
    assert cluster.active_tasks() == []
    cluster.edit_spec(suspend=False).run_to_end()
    assert cluster.training.status.phase == "Succeeded"


def test_key_holders_are_asked_in_turn():
    cluster = in_opening(retries=0)
    for _ in range(4):
        for identity in cluster.active_tasks(Role.OPEN):
            if identity.participant == "north" or (
                identity.participant == "east" and identity.attempt == 1
            ):  # the key holder north always fails, and east fails once
                cluster.fail(identity)
            else:
                cluster.succeed(identity)
        cluster.settle()
        cluster.advance_time(minutes=6)
        cluster.settle()
    assert cluster.round(1).status.phase in ("Aggregating", "Published")


def test_each_of_two_key_holders_opens_its_own_mask():
    cluster = in_opening(holders=2)
    trained = [w.task for i, w in cluster.workloads.items() if i.role is Role.TRAIN]
    assert {tuple(task.sealing["holders"]) for task in trained} == {("north", "south")}
    assert asked(cluster) == {"north": ["north"], "south": ["south"]}
    cluster.succeed_all(Role.OPEN)
    (aggregation,) = cluster.active_tasks()
    assert cluster.workloads[aggregation].task.sealing["openings"] == [["north", 1], ["south", 1]]
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_round_waits_for_both_of_two_key_holders():
    cluster = in_opening(holders=2, retries=0)
    cluster.succeed(cluster.task("south", Role.OPEN))
    cluster.fail(cluster.task("north", Role.OPEN))
    status = cluster.settle().training.status
    assert (status.phase, status.reason) == ("Blocked", "KeyHoldersAway")
    assert "north" in status.message
    assert "south" not in status.message
    assert cluster.active_tasks() == []
    cluster.advance_time(minutes=1)
    assert asked(cluster.settle()) == {"north": ["north"]}
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_one_of_two_key_holders_that_cannot_start_blocks_the_round():
    cluster = in_opening(holders=2, quorum={"minimum": 3, "deadline": "10m"})
    cluster.succeed(cluster.task("south", Role.OPEN))
    cluster.fail_to_start(cluster.task("north", Role.OPEN), "SiteAway")
    status = cluster.settle().training.status
    assert (status.phase, status.reason) == ("Blocked", "SiteAway")


def test_an_unusable_opening_is_asked_again_of_the_only_holder_of_its_mask():
    cluster = in_opening(holders=2).succeed_all(Role.OPEN)
    (aggregation,) = cluster.active_tasks()
    cluster.fail(aggregation, Failure.VERDICTS, "OpeningInvalid", verdicts="a.", reasons={"a": "x"})
    cluster.settle().advance_time(minutes=1)
    assert asked(cluster.settle()) == {"north": ["north"]}
    (aggregation,) = cluster.succeed_all(Role.OPEN).active_tasks()
    assert sorted(cluster.workloads[aggregation].task.sealing["openings"]) == [
        ["north", 2],
        ["south", 1],
    ]
