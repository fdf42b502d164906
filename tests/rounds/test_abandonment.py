"""Tests rounds whose sealed updates can never be opened, and how the training continues."""

import copy

import pytest

from fedoperator.api.status import MAX_ABANDONED, TrainingStatus
from fedoperator.cli.commands import describe
from fedoperator.controller.metrics.collector import TrainingSnapshot
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.local import console
from fedoperator.rounds import abandonment, training_status
from fedoperator.rounds.observed import Failure
from fedoperator.tracking import run_data
from fedtrain.contract import Role
from tests.support.rounds.resident_world import a_resident_world
from tests.support.rounds.world import a_world, sealed

BUDGET = {"epsilon": 3, "delta": 1e-5}


def until_opening(world, number):
    world.in_round(number)
    for _ in range(9):
        if world.live(Role.OPEN):
            return world
        world.all_succeed()
    raise AssertionError("no key holder is ever asked")


def abandon(world, number, reason="SetChanged"):
    """Let all go well up to the opening of a round, which the key holder north refuses."""
    until_opening(world, number).fails(world.identity("north", Role.OPEN), Failure.CONTRACT, reason)
    return world.settle()


def with_budget(affords, **changes):
    fields = sealed(**changes)
    world = a_world(**fields | {"privacy": fields["privacy"] | {"budget": BUDGET}})
    world.affords = affords
    return world


@pytest.mark.parametrize("make", [a_world, a_resident_world])
@pytest.mark.parametrize("holders", [2, 3])
@pytest.mark.parametrize("reason", ["SetChanged", "TasksDiffer"])
def test_the_next_round_starts_from_the_same_model(make, holders, reason):
    world = abandon(make(**sealed(holders=holders)), 2, reason)
    status = world.record(2).status
    assert (status.phase, status.abandoned.reason) == ("Abandoned", reason)
    assert status.global_model is None
    assert {(i.role, i.round) for i in world.live()} == {(Role.TRAIN, 3)}
    assert world.training.status.global_model == world.record(1).status.global_model
    assert [e.warning for e in world.events if e.reason == "RoundAbandoned"] == [True]
    end = world.to_the_end().training.status
    assert (end.phase, end.global_model.round) == ("Succeeded", 3)
    assert (end.progress, end.abandoned_rounds) == ("2/3", [2])
    assert end.message == "2 rounds published, 1 abandoned"


def test_the_third_key_holder_is_not_asked_for_a_second_set():
    world = abandon(a_world(**sealed()), 1)
    assert {i.participant for i in world.created if i.role is Role.OPEN} == {"north", "south"}
    assert world.made[world.identity("west")].task.model.path == "global/0/1"


def test_a_set_that_changes_after_one_opening_is_not_gathered_again():
    world = until_opening(a_world(**sealed(holders=2)), 1)
    world.succeeds(world.identity("south", Role.OPEN))
    north = world.identity("north", Role.OPEN)
    world.fails(north, Failure.VERDICTS, "NotSigned", unsigned=["west"])
    world.settle()
    assert world.record(1).status.abandoned.reason == "SetChanged"
    assert world.participant("west", 1).reason == "NotSigned"
    assert world.record(2).spec.losing == {"west": 1}, "the others are not at fault"
    assert [i.attempt for i in world.created if i.role is Role.GATHER] == [1]


@pytest.mark.parametrize("reason", ["TooFewUpdates", "SetInvalid"])
def test_other_refusals_abandon_the_round_once_no_holder_of_a_mask_is_left(reason):
    world = abandon(a_world(**sealed()), 1, reason)
    assert world.record(1).status.phase == "Opening", "south and east can still open the sum"
    world.fails(world.identity("south", Role.OPEN), Failure.CONTRACT, reason)
    assert world.settle().record(1).status.abandoned.reason == reason
    two = abandon(a_world(**sealed(holders=2)), 1, reason)
    assert two.record(1).status.abandoned.reason == reason


def test_an_abandoned_last_round_fails_the_training_after_its_newest_model_is_evaluated():
    changes = {"evaluation": {"by": "west", "every": 5}, "personalization": {"fineTune": {}}}
    world = abandon(a_world(**sealed(**changes)), 3)
    assert world.training.status.phase == "Evaluating"
    assert [(i.role, i.round) for i in world.live()] == [(Role.EVALUATE, 2)]
    status = world.all_succeed().training.status
    assert (status.phase, status.reason) == ("Failed", "LastRoundAbandoned")
    assert (status.global_model.round, status.evaluated_round, status.progress) == (2, 2, "2/3")


def test_a_training_fails_after_too_many_abandoned_rounds_in_a_row():
    world, most = a_world(**sealed(rounds=20, history=2)), abandonment.MAX_CONSECUTIVE
    for number in (*range(1, most), *range(most + 1, 2 * most + 1)):
        assert not world.training.status.terminal
        abandon(world, number)
    status = world.training.status
    assert (status.phase, status.reason) == ("Failed", "RoundsAbandoned")
    assert (status.round, status.global_model.round, status.progress) == (2 * most, most, "1/20")
    assert world.live() == []


def test_a_training_fails_after_too_many_abandoned_rounds_in_all():
    earlier = list(range(1, 2 * MAX_ABANDONED - 1, 2))
    world = a_world(**sealed(rounds=1000)).in_round(1)
    status = world.training.status.model_copy(update={"abandoned_rounds": earlier, "round": 300})
    world.training = world.training.model_copy(update={"status": status})
    status = abandon(world.settle(), 300).training.status
    assert (status.phase, status.reason) == ("Failed", "RoundsAbandoned")
    assert len(status.abandoned_rounds) == MAX_ABANDONED


def test_stop_and_keep_pass_over_an_abandoned_round():
    changes = {
        "evaluation": {"by": "west"},
        "stop": {"metric": "accuracy", "target": 0.3, "patience": 1},
        "keep": {"best": 3, "metric": "accuracy"},
    }
    status = abandon(a_world(**sealed(rounds=9, **changes)), 2).to_the_end().training.status
    assert (status.phase, status.reason, status.progress) == ("Succeeded", "StoppedEarly", "2/9")
    assert [best.round for best in status.kept] == [3, 1]


def test_a_suspended_training_starts_no_round_after_an_abandoned_one():
    world = until_opening(a_world(**sealed()), 1)
    world.fails(world.identity("north", Role.OPEN), Failure.CONTRACT, "SetChanged")
    status = world.edited(suspend=True).settle().training.status
    assert (status.phase, status.round, status.abandoned_rounds) == ("Suspended", 1, [1])
    assert world.edited(suspend=False).to_the_end().training.status.progress == "2/3"


def test_the_updates_of_an_abandoned_round_have_spent_privacy_budget():
    world = abandon(with_budget(3), 1)
    assert set(world.record(2).spec.epsilon.values()) == {1.0}
    assert world.training.status.epsilon == "1.0 / 3"


def test_an_abandoned_round_knows_an_epsilon_whose_message_was_lost():
    world = with_budget(3).in_round(1)
    world.succeeds(world.identity("west"), silent=True)
    (gathering,) = world.all_succeed().live()
    world.succeeds(gathering, filled={"west": {"epsilon": 1.5}})
    world.settle().fails(world.identity("north", Role.OPEN), Failure.CONTRACT, "SetChanged")
    assert world.settle().training.status.epsilon == "1.5 / 3"


def test_a_budget_that_ends_after_an_abandoned_round_leaves_the_model_before_it():
    evaluation = {"evaluator": {"name": "registry"}, "every": 5}
    status = abandon(with_budget(2, evaluation=evaluation), 2).to_the_end().training.status
    assert (status.phase, status.reason) == ("Succeeded", "BudgetSpent")
    assert (status.global_model.round, status.evaluated_round) == (1, 1)
    assert "the model of round 1 is the result" in status.message


def test_a_budget_that_only_abandoned_rounds_have_spent_fails_the_training():
    status = abandon(with_budget(1), 1).to_the_end().training.status
    assert (status.phase, status.reason) == ("Failed", "BudgetSpent")


@pytest.mark.parametrize("make", [a_world, a_resident_world])
@pytest.mark.parametrize("rounds", [2, 3])
def test_a_kill_at_any_write_leads_to_the_same_end(make, rounds):
    evaluation = {"by": "west", "every": 2} if rounds == 2 else None
    start = until_opening(make(**sealed(rounds=rounds, evaluation=evaluation)), 2)
    start.fails(start.identity("north", Role.OPEN), Failure.CONTRACT, "SetChanged")

    def end(crash_after):
        world = copy.deepcopy(start)
        world.look(crash_after=crash_after)
        status = world.to_the_end().training.status
        found = (status.reason, status.progress, status.abandoned_rounds, status.global_model)
        return *found, status.evaluated_round, sorted(world.created, key=str)

    undisturbed = end(None)
    assert undisturbed[2] == [2]
    for writes in range(10):
        assert end(writes) == undisturbed, writes


def test_an_erased_status_is_rebuilt_with_the_model_before_the_abandoned_round():
    world = abandon(a_world(**sealed()), 2)
    before = world.training.status
    world.training = world.training.model_copy(update={"status": TrainingStatus()})
    for record in world.records.values():
        world.training = training_status.restore(world.training, record)
    after = world.settle().training.status
    assert (after.global_model, after.abandoned_rounds) == (before.global_model, [2])


def test_commands_and_metrics_show_an_abandoned_round():
    world = abandon(a_world(**sealed()), 2)
    training, records = world.training, list(world.records.values())
    assert console.is_round_complete(world.record(2))
    assert "SetChanged" in console.format_round(world.record(2), 3)
    assert "SetChanged" in " ".join(describe.summarize(training, records, "", "digits", False))
    assert list(describe.list_dropouts(records)) == []
    telemetry = OperatorMetrics()
    telemetry.set_training(
        ("a", "b"), TrainingSnapshot(status=training.status, records=tuple(records[-2:]))
    )
    assert b'training_abandoned_rounds{namespace="a",training="b"} 1.0' in telemetry.render()


def test_a_tracker_gets_an_abandoned_round_and_the_evaluation_before_it():
    world = until_opening(a_world(**sealed(evaluation={"by": "west", "every": 5})), 2)
    assert not run_data.is_final(world.training, world.record(1))
    world.fails(world.identity("north", Role.OPEN), Failure.CONTRACT, "SetChanged")
    training = world.settle().all_succeed(Role.EVALUATE).training
    assert all(run_data.is_final(training, world.record(number)) for number in (1, 2))
    assert run_data.build_step(training, world.record(1)).values["global/accuracy"] == 0.1
    step = run_data.build_step(training, world.record(2))
    assert (step.values["round/abandoned"], step.values["round/accepted"]) == (1, 0)
