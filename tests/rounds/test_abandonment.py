"""Tests rounds whose sealed updates can never be opened, and how the training continues."""

import copy

import pytest

from fedoperator.api.status import MAX_ABANDONED, TrainingStatus
from fedoperator.cli.commands import describe
from fedoperator.controller.metrics.collector import TrainingSnapshot
from fedoperator.controller.metrics.registry import OperatorMetrics
from fedoperator.local import console
from fedoperator.report.data import setbacks
from fedoperator.rounds.observed import Failure
from fedoperator.rounds.privacy import abandonment
from fedoperator.rounds.status import training_status
from fedoperator.tracking import run_data
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import a_cluster
from tests.support.rounds.simulator import sealed as strictly_sealed

BUDGET = {"epsilon": 3, "delta": 1e-5}


def sealed(**changes):
    """A sealed training that continues after abandoned rounds."""
    return strictly_sealed(**{"allowAbandonedUntil": 1000, **changes})


def until_opening(cluster, number):
    cluster.in_round(number)
    for _ in range(9):
        if cluster.active_tasks(Role.OPEN):
            return cluster
        cluster.succeed_all()
    raise AssertionError("no key holder is ever asked")


def abandon(cluster, number, reason="SetChanged"):
    """Let all go well up to the opening of a round, which the key holder north refuses."""
    until_opening(cluster, number).fail(cluster.task("north", Role.OPEN), Failure.CONTRACT, reason)
    return cluster.settle()


def with_budget(budget_attempts, **changes):
    fields = sealed(**changes)
    cluster = a_cluster(**fields | {"privacy": fields["privacy"] | {"budget": BUDGET}})
    cluster.budget_attempts = budget_attempts
    return cluster


@pytest.mark.thorough
@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
@pytest.mark.parametrize("holders", [2, 3])
@pytest.mark.parametrize("reason", ["SetChanged", "TasksDiffer"])
def test_the_next_round_starts_from_the_same_model(make, holders, reason):
    cluster = abandon(make(**sealed(holders=holders)), 2, reason)
    status = cluster.round(2).status
    assert (status.phase, status.abandoned.reason) == ("Abandoned", reason)
    assert status.global_model is None
    assert {(i.role, i.round) for i in cluster.active_tasks()} == {(Role.TRAIN, 3)}
    assert cluster.training.status.global_model == cluster.round(1).status.global_model
    assert [e.warning for e in cluster.events if e.reason == "RoundAbandoned"] == [True]
    end = cluster.run_to_end().training.status
    assert (end.phase, end.global_model.round) == ("Succeeded", 3)
    assert (end.progress, end.abandoned_rounds) == ("2/3", [2])
    assert end.message == "2 rounds published, 1 abandoned"


@pytest.mark.thorough
@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
def test_a_refused_set_blocks_the_training_until_the_user_allows_that_round(make):
    cluster = abandon(make(**strictly_sealed(rounds=9)), 2)
    cluster.advance_time(minutes=600)
    status = cluster.settle().training.status
    assert (status.phase, status.reason, status.round) == ("Blocked", "SetChanged", 2)
    assert "key holder north" in status.message
    assert "spec.allowAbandonedUntil to 2" in status.message
    assert cluster.active_tasks() == []
    assert cluster.edit_spec(allowAbandonedUntil=1).settle().training.status.phase == "Blocked"
    status = abandon(abandon(cluster.edit_spec(allowAbandonedUntil=3), 3), 4).training.status
    assert (status.phase, status.round) == ("Blocked", 4)
    end = cluster.edit_spec(allowAbandonedUntil=4).run_to_end().training.status
    assert (end.phase, end.abandoned_rounds) == ("Succeeded", [2, 3, 4])


@pytest.mark.promise
@pytest.mark.parametrize("reason", ["SetChanged", "TasksDiffer", "TooFewUpdates", "SetInvalid"])
def test_no_refusal_spends_a_second_round_of_a_budget(reason):
    cluster = abandon(with_budget(9, holders=2, rounds=9, allowAbandonedUntil=None), 1, reason)
    status = cluster.training.status
    assert (status.phase, status.reason, cluster.active_tasks()) == ("Blocked", reason, [])
    assert "key holder north" in status.message


def test_without_a_budget_other_refusals_do_not_block():
    cluster = abandon(a_cluster(**strictly_sealed()), 1, "TasksDiffer")
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_the_third_key_holder_is_not_asked_for_a_second_set():
    cluster = abandon(a_cluster(**sealed()), 1)
    assert {i.participant for i in cluster.created if i.role is Role.OPEN} == {"north", "south"}
    assert cluster.workloads[cluster.task("west")].task.model.path == "global/0/1"


def test_a_set_that_changes_after_one_opening_is_not_gathered_again():
    cluster = until_opening(a_cluster(**sealed(holders=2)), 1)
    cluster.succeed(cluster.task("south", Role.OPEN))
    north = cluster.task("north", Role.OPEN)
    cluster.fail(north, Failure.VERDICTS, "NotSigned", unsigned=["west"])
    cluster.settle()
    assert cluster.round(1).status.abandoned.reason == "SetChanged"
    assert "key holder north" in cluster.round(1).status.abandoned.message
    assert cluster.participant("west", 1).reason == "NotSigned"
    assert cluster.round(2).spec.losing == {"west": 1}, "the others are not at fault"
    assert [i.attempt for i in cluster.created if i.role is Role.GATHER] == [1]


@pytest.mark.parametrize("reason", ["TooFewUpdates", "SetInvalid"])
def test_other_refusals_abandon_the_round_once_no_holder_of_a_mask_is_left(reason):
    cluster = abandon(a_cluster(**sealed()), 1, reason)
    assert cluster.round(1).status.phase == "Opening", "south and east can still open the sum"
    cluster.fail(cluster.task("south", Role.OPEN), Failure.CONTRACT, reason)
    assert cluster.settle().round(1).status.abandoned.reason == reason
    two = abandon(a_cluster(**sealed(holders=2)), 1, reason)
    assert two.round(1).status.abandoned.reason == reason


def test_an_abandoned_last_round_fails_the_training_after_its_newest_model_is_evaluated():
    changes = {"evaluation": {"by": "west", "every": 5}, "personalization": {"fineTune": {}}}
    cluster = abandon(a_cluster(**sealed(**changes)), 3)
    assert cluster.training.status.phase == "Evaluating"
    assert [(i.role, i.round) for i in cluster.active_tasks()] == [(Role.EVALUATE, 2)]
    status = cluster.succeed_all().training.status
    assert (status.phase, status.reason) == ("Failed", "LastRoundAbandoned")
    assert (status.global_model.round, status.evaluated_round, status.progress) == (2, 2, "2/3")


def test_a_training_fails_after_too_many_abandoned_rounds_in_a_row():
    cluster, most = a_cluster(**sealed(rounds=20, history=2)), abandonment.MAX_CONSECUTIVE
    for number in (*range(1, most), *range(most + 1, 2 * most + 1)):
        assert not cluster.training.status.terminal
        abandon(cluster, number)
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Failed", "RoundsAbandoned")
    assert (status.round, status.global_model.round, status.progress) == (2 * most, most, "1/20")
    assert cluster.active_tasks() == []


def test_a_training_fails_after_too_many_abandoned_rounds_in_all():
    earlier = list(range(1, 2 * MAX_ABANDONED - 1, 2))
    cluster = a_cluster(**sealed(rounds=1000)).in_round(1)
    status = cluster.training.status.model_copy(update={"abandoned_rounds": earlier, "round": 300})
    cluster.training = cluster.training.model_copy(update={"status": status})
    status = abandon(cluster.settle(), 300).training.status
    assert (status.phase, status.reason) == ("Failed", "RoundsAbandoned")
    assert len(status.abandoned_rounds) == MAX_ABANDONED


def test_stop_and_keep_pass_over_an_abandoned_round():
    changes = {
        "evaluation": {"by": "west"},
        "stop": {"metric": "accuracy", "target": 0.3, "patience": 1},
        "keep": {"best": 3, "metric": "accuracy"},
    }
    status = abandon(a_cluster(**sealed(rounds=9, **changes)), 2).run_to_end().training.status
    assert (status.phase, status.reason, status.progress) == ("Succeeded", "StoppedEarly", "2/9")
    assert [best.round for best in status.kept] == [3, 1]


def test_a_suspended_training_starts_no_round_after_an_abandoned_one():
    cluster = until_opening(a_cluster(**sealed()), 1)
    cluster.fail(cluster.task("north", Role.OPEN), Failure.CONTRACT, "SetChanged")
    status = cluster.edit_spec(suspend=True).settle().training.status
    assert (status.phase, status.round, status.abandoned_rounds) == ("Suspended", 1, [1])
    assert cluster.edit_spec(suspend=False).run_to_end().training.status.progress == "2/3"


@pytest.mark.promise
def test_the_updates_of_an_abandoned_round_have_spent_privacy_budget():
    cluster = abandon(with_budget(3), 1)
    assert set(cluster.round(2).spec.epsilon.values()) == {1.0}
    assert cluster.training.status.epsilon == "1.00 / 3"


@pytest.mark.promise
def test_an_abandoned_round_knows_an_epsilon_whose_message_was_lost():
    cluster = with_budget(3).in_round(1)
    cluster.succeed(cluster.task("west"), silent=True)
    (gathering,) = cluster.succeed_all().active_tasks()
    cluster.succeed(gathering, filled={"west": {"epsilon": 1.5}})
    cluster.settle().fail(cluster.task("north", Role.OPEN), Failure.CONTRACT, "SetChanged")
    assert cluster.settle().training.status.epsilon == "1.50 / 3"


@pytest.mark.promise
def test_a_budget_that_ends_after_an_abandoned_round_leaves_the_model_before_it():
    evaluation = {"evaluator": {"name": "registry"}, "every": 5}
    status = abandon(with_budget(2, evaluation=evaluation), 2).run_to_end().training.status
    assert (status.phase, status.reason) == ("Succeeded", "BudgetSpent")
    assert (status.global_model.round, status.evaluated_round) == (1, 1)
    assert "the model of round 1 is the result" in status.message


@pytest.mark.promise
def test_a_budget_that_only_abandoned_rounds_have_spent_fails_the_training():
    status = abandon(with_budget(1), 1).run_to_end().training.status
    assert (status.phase, status.reason) == ("Failed", "BudgetSpent")


@pytest.mark.thorough
@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
@pytest.mark.parametrize("rounds", [2, 3])
def test_a_kill_at_any_write_leads_to_the_same_end(make, rounds):
    evaluation = {"by": "west", "every": 2} if rounds == 2 else None
    start = until_opening(make(**sealed(rounds=rounds, evaluation=evaluation)), 2)
    start.fail(start.task("north", Role.OPEN), Failure.CONTRACT, "SetChanged")

    def end(crash_after):
        cluster = copy.deepcopy(start)
        cluster.reconcile(crash_after=crash_after)
        status = cluster.run_to_end().training.status
        found = (status.reason, status.progress, status.abandoned_rounds, status.global_model)
        return *found, status.evaluated_round, sorted(cluster.created, key=str)

    undisturbed = end(None)
    assert undisturbed[2] == [2]
    for writes in range(10):
        assert end(writes) == undisturbed, writes


def test_an_erased_status_is_rebuilt_with_the_model_before_the_abandoned_round():
    cluster = abandon(a_cluster(**sealed()), 2)
    before = cluster.training.status
    cluster.training = cluster.training.model_copy(update={"status": TrainingStatus()})
    for record in cluster.rounds.values():
        cluster.training = training_status.restore(cluster.training, record)
    after = cluster.settle().training.status
    assert (after.global_model, after.abandoned_rounds) == (before.global_model, [2])


def test_commands_and_metrics_show_an_abandoned_round():
    cluster = abandon(a_cluster(**sealed()), 2)
    training, records = cluster.training, list(cluster.rounds.values())
    assert console.is_round_complete(cluster.round(2))
    assert "SetChanged" in console.format_round(cluster.round(2), cluster.training.spec)
    assert "SetChanged" in " ".join(describe.summarize(training, records, "", "digits", False))
    assert list(setbacks.list_setbacks(cluster.training, records)) == []
    telemetry = OperatorMetrics()
    telemetry.set_training(
        ("a", "b"), TrainingSnapshot(status=training.status, records=tuple(records[-2:]))
    )
    assert b'training_abandoned_rounds{namespace="a",training="b"} 1.0' in telemetry.render()


def test_a_tracker_gets_an_abandoned_round_and_the_evaluation_before_it():
    cluster = until_opening(a_cluster(**sealed(evaluation={"by": "west", "every": 5})), 2)
    assert not run_data.is_final(cluster.training, cluster.round(1))
    cluster.fail(cluster.task("north", Role.OPEN), Failure.CONTRACT, "SetChanged")
    training = cluster.settle().succeed_all(Role.EVALUATE).training
    assert all(run_data.is_final(training, cluster.round(number)) for number in (1, 2))
    assert run_data.build_step(training, cluster.round(1)).values["global/accuracy"] == 0.1
    step = run_data.build_step(training, cluster.round(2))
    assert (step.values["round/abandoned"], step.values["round/accepted"]) == (1, 0)
