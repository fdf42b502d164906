"""Tests that a participant without privacy budget is not invited again, and that the operator does
not count this as a failure.

The training ends with its last model when fewer participants than the quorum have privacy budget
left.
"""

from typing import Any

import pytest

from fedoperator.rounds.observed import Failure
from fedtrain.contract import BUDGET_SPENT, Role
from tests.support.rounds.world import World, a_world, with_a_budget

ROLES = (Role.INIT, Role.TRAIN, Role.EVALUATE)
EVALUATOR = {"evaluation": {"evaluator": {"name": "registry"}, "every": 5}}


def a_private_world(participants: int = 3, affords: int = 2, **changes: Any) -> World:
    return with_a_budget(a_world(participants, **changes), affords)


def test_the_tasks_of_participants_have_the_budget_and_an_evaluator_has_none() -> None:
    world = a_private_world(rounds=1, **EVALUATOR).to_the_end()
    budgets = {i.role: w.task.budget for i, w in world.made.items() if i.role in ROLES}
    budget = {"epsilon": 3.0, "delta": 1e-5, "rounds": 1}
    assert budgets == {Role.INIT: budget, Role.TRAIN: budget, Role.EVALUATE: None}


@pytest.mark.parametrize("by", ["Participants", "north"])
def test_participants_evaluate_with_the_budget_and_the_status_takes_no_numbers(by: str) -> None:
    world = a_private_world(rounds=1, evaluation={"by": by, "baselines": ["Initial"]}).to_the_end()
    budgets = [w.task.budget for i, w in world.made.items() if i.role is Role.EVALUATE]
    assert budgets == [{"epsilon": 3.0, "delta": 1e-5, "rounds": 1}] * (2 if by == "north" else 6)
    # The pods of this world report an accuracy and a number of samples all the same.
    for task in (*world.record(0).status.evaluation, *world.record(1).status.evaluation):
        assert (task.state, task.metrics, task.samples) == ("Reported", {}, None)
    assert (world.training.status.phase, world.training.status.metrics) == ("Succeeded", {})


def test_a_budget_works_with_fedprox_and_a_kept_optimizer_state() -> None:
    changes = {"strategy": {"name": "FedProx", "mu": 0.1}, "optimizerState": "Keep"}
    world = a_private_world(rounds=1, **changes).to_the_end()
    task = next(w.task for i, w in world.made.items() if i.role is Role.TRAIN)
    assert (task.proximal, task.optimizer_state, task.budget["epsilon"]) == (0.1, "Keep", 3)


def test_the_status_shows_the_largest_epsilon_and_nothing_that_patients_decide() -> None:
    world = a_private_world(affords=4).in_round(1)
    assert world.training.status.epsilon == ""
    world.succeeds(world.identity("north"), seconds=0.0)
    world.settle()
    north = world.participant("north")
    assert (north.epsilon, north.metrics, north.seconds) == (0.75, {}, None)
    assert world.training.status.epsilon == "0.75 / 3"
    world.in_round(3)
    assert world.training.status.epsilon == "1.5 / 3"
    assert world.record().spec.epsilon == dict.fromkeys(("east", "north", "south"), 1.5)


@pytest.mark.parametrize("false", [1e9, -1, 0, float("nan"), "3", True, None])
def test_a_false_epsilon_is_not_believed(false: object) -> None:
    world = a_private_world().in_round(1)
    world.succeeds(world.identity("north"), epsilon=false)
    world.settle()
    assert world.participant("north").epsilon is None
    assert world.training.status.epsilon == ""


def test_without_a_budget_no_epsilon_is_shown() -> None:
    world = a_world().in_round(1)
    world.succeeds(world.identity("north"), epsilon=1.0)
    world.settle()
    assert world.participant("north").epsilon is None
    assert world.participant("north").metrics == {"loss": 1.0}


def test_the_aggregation_tells_the_epsilon_of_a_lost_message() -> None:
    world = a_private_world().in_round(1)
    for identity in world.live(Role.TRAIN):
        world.succeeds(identity, silent=identity.participant == "north")
    world.settle()
    assert world.participant("north").epsilon is None
    (aggregation,) = world.live(Role.AGGREGATE)
    world.succeeds(aggregation, filled={"north": {"samples": 100, "epsilon": 1.25}})
    world.settle()
    assert world.participant("north", 1).epsilon == 1.25


def north_without_budget(**changes: Any) -> World:
    """A training in round 2, in which north trains nothing because its patients have no privacy
    budget left.
    """
    world = a_private_world(affords=9, **changes).in_round(2)
    world.ledger["north"] = 9
    world.succeeds(world.identity("north"))
    return world.settle()


def test_a_participant_without_budget_is_at_no_fault_and_never_invited_again() -> None:
    world = north_without_budget(rounds=9, retries=0, quarantine={"after": 1})
    north = world.participant("north")
    assert (north.state, north.reason, north.failures) == ("Dropped", BUDGET_SPENT, 0)
    assert north.message == "one more round would take north to epsilon 3.04 of 3"
    world.to_the_end()
    assert [i.round for i in world.created if i.participant == "north"][-1] == 2
    assert {tuple(r.spec.spent) for r in world.records.values() if r.spec.round > 2} == {("north",)}
    assert not any(r.spec.losing or r.spec.quarantined for r in world.records.values())
    status = world.training.status
    assert (status.phase, status.reason, status.progress) == ("Succeeded", "AllRoundsDone", "9/9")
    (event,) = (e for e in world.events if e.reason == BUDGET_SPENT)
    assert not event.warning
    assert event.message == (
        "round 2 goes on without north: one more round would take north to epsilon 3.04 of 3"
    )


def test_the_training_ends_with_its_last_model_when_too_few_have_budget() -> None:
    world = north_without_budget(quorum={"minimum": 3})
    status = world.training.status
    assert (status.phase, status.reason, status.progress) == ("Succeeded", BUDGET_SPENT, "1/3")
    assert status.message == (
        "stopped after round 1 of 3: one more round would take north to epsilon 3.04 of 3; the "
        "model of round 1 is the result"
    )
    assert status.global_model.round == 1
    complete = next(c for c in status.conditions if c.type == "Complete")
    assert (complete.status, complete.reason) == ("True", BUDGET_SPENT)
    assert not world.live(), "the others train for nothing"
    assert world.participant("south").reason == "RoundGivenUp"


def test_without_any_round_the_training_fails() -> None:
    world = a_private_world(affords=0).in_round(1).all_succeed()
    status = world.training.status
    assert (status.phase, status.reason) == ("Failed", BUDGET_SPENT)
    assert status.message.endswith("of 3; no round was published")


def test_the_last_model_is_evaluated_although_another_round_had_begun() -> None:
    world = north_without_budget(quorum={"minimum": 3}, **EVALUATOR)
    assert world.training.status.phase == "Evaluating"
    assert [(i.role, i.round) for i in world.live()] == [(Role.EVALUATE, 1)]
    world.edited(suspend=True).settle()
    assert world.training.status.phase == "Suspended"
    world.edited(suspend=False).settle().all_succeed()
    status = world.training.status
    assert (status.phase, status.reason) == ("Succeeded", BUDGET_SPENT)
    assert (status.evaluated_round, status.metrics) == (1, {"accuracy": 0.1})


def test_a_new_participant_continues_a_training_that_still_evaluates() -> None:
    world = north_without_budget(quorum={"minimum": 3, "onMiss": "Fail"}, **EVALUATOR)
    others = [p.to_dict() for p in world.training.spec.participants]
    world.edited(participants=[*others, {"name": "west", "scratch": {"claimName": "west"}}])
    world.to_the_end()
    assert world.training.status.reason == "AllRoundsDone"
    assert sorted(world.record(3).spec.invited) == ["east", "south", "west"]


def test_others_take_the_place_of_a_participant_without_budget() -> None:
    world = a_private_world(4, affords=9, selection={"fraction": 0.5}).in_round(1)
    first = world.live(Role.TRAIN)[0]
    world.ledger[first.participant] = 9
    world.all_succeed(Role.TRAIN).passes(seconds=2)
    world.settle()
    (other,) = world.live(Role.TRAIN)
    assert other.participant not in world.record(1).spec.invited
    assert world.to_the_end().training.status.reason == "AllRoundsDone"


def test_a_quorum_beyond_those_with_budget_ends_the_training_with_the_next_round() -> None:
    world = north_without_budget()
    world.edited(quorum={"minimum": 3}).settle()
    assert world.training.status.reason == BUDGET_SPENT
    world = north_without_budget().all_succeed(Role.TRAIN)
    world.edited(quorum={"minimum": 3}).all_succeed()
    status = world.training.status
    assert (status.phase, status.global_model.round) == ("Succeeded", 2)
    assert status.message == (
        "stopped after round 2 of 3: 2 participants have privacy budget left, and quorum.minimum "
        "is 3; the model of round 2 is the result"
    )
    assert not [i for i in world.created if i.round == 3]


def test_only_a_fatal_failure_while_training_says_that_no_budget_is_left() -> None:
    world = a_private_world(retries=1).in_round(1)
    world.fails(world.identity("north"), Failure.COUNTED, BUDGET_SPENT)
    world.settle()
    assert (world.participant("north").state, world.participant("north").failures) == (
        "Retrying",
        1,
    )
    world = a_world().in_round(1)
    world.fails(world.identity("north"), Failure.DATA, BUDGET_SPENT)
    world.settle()
    assert world.participant("north").state == "Failed"
