"""Tests that a metric belongs to the model that was evaluated, and that spec.stop reads only
metrics of evaluations.
"""

import pytest

from fedoperator.api.status import BestModel
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds import early_stopping
from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.world import a_world


def test_a_model_is_evaluated_beside_the_next_round():
    world = a_world(evaluation={"by": "north"}).in_round(2)
    roles = {(i.role, i.round) for i in world.live()}
    assert roles == {(Role.TRAIN, 2), (Role.EVALUATE, 1)}


def test_the_round_after_the_next_waits_for_the_evaluation():
    world = a_world(evaluation={"by": "north"}).in_round(2)
    world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    assert world.training.status.global_model.round == 2
    assert {(i.role, i.round) for i in world.live()} == {(Role.EVALUATE, 1), (Role.EVALUATE, 2)}
    assert world.training.status.phase == "Evaluating"
    world.succeeds(next(i for i in world.live() if i.round == 1))
    world.settle()
    assert world.training.status.round == 3


def test_with_stop_the_next_round_waits():
    rules = {"metric": "accuracy", "target": 0.99}
    world = a_world(evaluation={"by": "north"}, stop=rules).in_round(1)
    world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    assert [i.role for i in world.live()] == [Role.EVALUATE]


def test_the_last_model_is_always_evaluated():
    world = a_world(rounds=3, evaluation={"by": "north", "every": 2}).to_the_end()
    assert [i.round for i in world.created if i.role is Role.EVALUATE] == [2, 3]
    assert world.training.status.evaluated_round == 3


def test_metrics_are_the_mean_weighted_by_samples():
    world = a_world(rounds=1, evaluation={"by": "Participants"}).in_round(1)
    world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    for identity, accuracy, samples in zip(
        world.live(), (1.0, 0.5, 0.0), (10, 30, 60), strict=True
    ):
        world.succeeds(identity, metrics={"accuracy": accuracy}, samples=samples)
    world.settle()
    assert world.training.status.metrics == {"accuracy": pytest.approx(0.25)}
    assert world.training.status.score == "accuracy=0.25"


def test_a_target_ends_the_training_early():
    rules = {"metric": "accuracy", "target": 0.2}
    world = a_world(rounds=9, evaluation={"by": "north"}, stop=rules).to_the_end()
    status = world.training.status
    assert (status.phase, status.reason, status.global_model.round) == (
        "Succeeded",
        "StoppedEarly",
        2,
    )


def test_patience_ends_a_training_that_no_longer_gets_better():
    rules = {"metric": "loss", "patience": 2, "mode": "Min"}
    world = a_world(rounds=9, evaluation={"by": "north"}, stop=rules).settle()
    losses = {1: 1.0, 2: 0.5, 3: 0.6, 4: 0.5, 5: 0.1}
    while not world.training.status.terminal:
        for identity in world.live(Role.EVALUATE):
            world.succeeds(identity, metrics={"loss": losses[identity.round]})
        world.settle().all_succeed()
    assert world.training.status.global_model.round == 4
    best = world.training.status.best
    assert best == BestModel(metric="loss", mode="Min", round=2, value=0.5, model=best.model)
    assert best.model.folder == "global/2/1"


def test_the_best_of_another_metric_does_not_count():
    rules = {"metric": "accuracy", "patience": 2}
    world = a_world(rounds=9, evaluation={"by": "north"}, stop=rules).in_round(3)
    assert world.training.status.best.round == 2
    world.edited(stop={"metric": "f1", "patience": 2})
    while not world.training.status.terminal:
        for identity in world.live(Role.EVALUATE):
            world.succeeds(identity, metrics={"accuracy": 0.9, "f1": 0.001})
        world.settle().all_succeed()
    best = world.training.status.best
    assert best == BestModel(metric="f1", mode="Max", round=3, value=0.001, model=best.model)
    assert world.training.status.global_model.round == 5


def test_a_newcomer_evaluates_only_when_its_folder_has_been_made():
    world = a_world(2, rounds=1, evaluation={"by": "Participants"}).in_round(1)
    world.all_succeed(Role.TRAIN)
    world.edited(participants=[{"name": n} for n in ("north", "south", "late-comer")])
    world.all_succeed(Role.AGGREGATE)
    assert [i.role for i in world.live()] == [Role.PREPARE]
    assert world.training.status.phase == "Evaluating"
    world.all_succeed(Role.PREPARE)
    assert {(i.role, i.participant) for i in world.live()} == {
        (Role.EVALUATE, name) for name in ("north", "south", "late-comer")
    }
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_a_failed_evaluation_does_not_hold_up_the_training():
    world = a_world(rounds=1, retries=0, evaluation={"by": "north"}).in_round(1)
    world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    world.fails(world.identity("north", Role.EVALUATE))
    world.settle()
    assert world.training.status.phase == "Succeeded"
    assert world.training.status.metrics == {}


def test_rounds_lowered_to_the_current_one_end_the_training_with_an_evaluation():
    world = a_world(rounds=9, evaluation={"by": "north", "every": 5}).in_round(2)
    world.edited(rounds=2).to_the_end()
    assert world.training.status.evaluated_round == 2


@pytest.mark.parametrize(("mode", "value", "expected"), [("Max", 0.9, True), ("Min", 0.9, False)])
def test_a_target_is_a_floor_or_a_ceiling(mode, value, expected):
    from tests.support.rounds.world import a_spec

    rules = {"metric": "m", "target": 0.5, "mode": mode}
    spec = TrainingSpec.model_validate(a_spec(stop=rules, evaluation={}))
    assert early_stopping.should_stop(spec, 0, value) is expected


@pytest.mark.parametrize(
    ("metric", "less"),
    [
        ("loss", True),
        ("val/loss", True),
        ("eval_loss", True),
        ("personal_loss", True),
        ("val/loss ratio", False),
        ("gloss", False),
        ("accuracy", False),
    ],
)
def test_a_metric_follows_the_listed_name_that_it_ends_with(metric, less):
    from tests.support.rounds.world import a_spec

    assert TrainingSpec.model_validate(a_spec()).less_is_better(metric) is less


@pytest.mark.parametrize(
    ("listed", "mode", "expected"),
    [
        (["loss"], None, False),
        ([], None, True),
        (["loss"], "Max", True),
        ([], "Min", False),
    ],
)
def test_without_a_mode_less_of_it_is_better_if_the_evaluation_says_so(listed, mode, expected):
    from tests.support.rounds.world import a_spec

    rules = {"metric": "loss", "target": 0.5, **({"mode": mode} if mode else {})}
    spec = TrainingSpec.model_validate(a_spec(stop=rules, evaluation={"lessIsBetter": listed}))
    assert early_stopping.should_stop(spec, 0, 0.81) is expected
    assert spec.less_is_better("loss") is not expected


@pytest.mark.parametrize(
    ("spec", "said"),
    [
        ({"stop": {"metric": "acuracy", "target": 0.2}}, "spec.stop.metric: acuracy was not"),
        ({"keep": {"best": 1, "metric": "acuracy"}}, "spec.keep.metric: acuracy was not"),
    ],
)
def test_a_metric_that_nobody_measured_is_told_with_the_one_that_was_meant(spec, said):
    world = a_world(rounds=1, evaluation={"by": "Participants"}, **spec).to_the_end()
    (event,) = [e for e in world.events if e.reason == "MetricMissing"]
    assert event.warning
    assert event.message.startswith(said)
    assert event.message.endswith("in round 1, only accuracy; did you mean accuracy?")


def test_a_metric_that_was_measured_is_not_complained_about():
    rules = {"metric": "accuracy", "patience": 1}
    world = a_world(rounds=3, evaluation={"by": "north"}, stop=rules).to_the_end()
    assert not [e for e in world.events if e.reason == "MetricMissing"]


def test_a_metric_is_told_to_be_missing_where_nothing_at_all_was_measured():
    rules = {"metric": "accuracy", "target": 0.9}
    world = a_world(rounds=1, evaluation={"by": "north"}, stop=rules).in_round(1)
    world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    world.succeeds(world.identity("north", Role.EVALUATE), metrics={})
    world.settle()
    (event,) = [e for e in world.events if e.reason == "MetricMissing"]
    assert "nor was any other; have evaluate() return it" in event.message


def test_the_mean_is_of_the_metrics_that_the_record_keeps_whenever_they_were_told():
    """A FederatedRound has no room for sixty evaluators with twenty metrics each."""
    world = a_world(60, rounds=2, evaluation={"by": "Participants"}).in_round(1)
    world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    first, *others = world.live(Role.EVALUATE)
    for identity in others:
        world.succeeds(identity, metrics={f"m{n:02}": 1.0 for n in range(20)})
    world.settle()
    world.succeeds(first, metrics={f"m{n:02}": 61.0 for n in range(20)})
    world.settle()
    told = world.record(1).status.metrics
    assert set(told) == {name for e in world.record(1).status.evaluation for name in e.metrics}
    assert list(told.values()) == [pytest.approx(2.0)] * len(told)
    world.all_succeed(Role.TRAIN)
    assert world.record(1).status.metrics == told


def test_an_evaluation_that_waits_for_folders_that_cannot_be_made_says_so():
    world = a_world(rounds=1, evaluation={"by": "Participants"}).in_round(1)
    names = [*(p.name for p in world.training.spec.participants), "newcomer"]
    world.edited(participants=[{"name": name} for name in names])
    world.all_succeed(Role.TRAIN)
    world.succeeds(world.live(Role.AGGREGATE)[0])
    world.settle()
    world.fails(world.live(Role.PREPARE)[0], Failure.FREE, "ExchangeNotWritable")
    world.settle()
    status = world.training.status
    assert (status.phase, status.reason) == ("Blocked", "ExchangeNotWritable")


def test_an_evaluation_of_the_round_before_that_waits_for_folders_says_so():
    world = a_world(rounds=5).in_round(3)
    world.edited(evaluation={"evaluator": {"name": "judge"}, "every": 2}).settle()
    world.cannot_start(world.identity("", Role.PREPARE), "ClaimMissing")
    assert world.settle().training.status.phase == "Training", "round 3 goes on"
    world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    status = world.training.status
    assert (status.phase, status.reason, status.round) == ("Blocked", "ClaimMissing", 3)
    world.all_succeed(Role.PREPARE)
    assert (world.training.status.reason, world.training.status.round) == ("", 3)
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_an_evaluation_that_keeps_failing_of_a_full_exchange_says_so():
    world = a_world(rounds=1, evaluation={"by": "north"}).in_round(1)
    world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    world.fails(world.live(Role.EVALUATE)[0], Failure.FREE, "ExchangeFull")
    world.settle()
    status = world.training.status
    assert (status.phase, status.reason) == ("Blocked", "ExchangeFull")
    assert world.to_the_end().training.status.phase == "Succeeded"


def test_patience_counts_evaluations_however_often_there_is_one():
    rules = {"metric": "accuracy", "patience": 3}
    world = a_world(rounds=30, evaluation={"by": "north", "every": 5}, stop=rules).in_round(9)
    assert world.training.status.best.round == 5
    world.edited(evaluation={"by": "north", "every": 1}).settle()
    while not world.training.status.terminal:
        for identity in world.live():
            worse = {"metrics": {"accuracy": 0.01}} if identity.role is Role.EVALUATE else {}
            world.succeeds(identity, **worse)
        world.settle()
    evaluated = [r.spec.round for r in world.records.values() if r.status.metrics]
    assert evaluated == [5, 8, 9, 10]


@pytest.mark.parametrize(
    ("asked", "by"),
    [(None, set()), ({"by": "south"}, {"south"}), ({"evaluator": {"name": "judge"}}, {"judge"})],
)
def test_an_evaluator_who_cannot_start_and_is_not_asked_any_more_holds_up_nobody(asked, by):
    world = a_world(evaluation={"by": "north"}).in_round(2)
    world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    for stuck in world.live(Role.EVALUATE):
        world.cannot_start(stuck, "ClaimMissing")
    assert world.settle().training.status.reason == "ClaimMissing"
    world.edited(evaluation=asked).settle()
    assert {i.participant for i in world.live(Role.EVALUATE)} <= by
    world.to_the_end()
    assert {i.participant for i in world.finished if i.role is Role.EVALUATE} == by


def test_the_last_model_is_measured_though_its_evaluator_was_replaced_meanwhile():
    world = a_world(rounds=1, evaluation={"evaluator": {"name": "judge"}}).in_round(1)
    world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    assert [i.participant for i in world.live(Role.EVALUATE)] == ["judge"]
    world.edited(evaluation={"evaluator": {"name": "other"}}).to_the_end()
    assert world.training.status.metrics == {"accuracy": 0.1}


def test_fewer_rounds_in_the_middle_of_one_measure_no_earlier_model():
    world = a_world(rounds=10, evaluation={"by": "north", "every": 5}).in_round(3)
    world.edited(rounds=1).to_the_end()
    assert {i.round for i in world.created if i.role is Role.EVALUATE} == {3}


def test_a_record_deleted_by_hand_while_suspended_counts_no_evaluation_twice():
    rules = {"metric": "accuracy", "patience": 2}
    world = a_world(rounds=9, evaluation={"by": "north"}, stop=rules).in_round(2)
    world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    measured = world.live(Role.EVALUATE)[0]
    world.succeeds(measured, metrics={"accuracy": 0.01})
    world.edited(suspend=True).settle()
    del world.records["digits-00002"], world.jobs[measured]
    world.settle().edited(suspend=False).settle()
    world.all_succeed(Role.PREPARE).all_succeed(Role.EVALUATE)
    assert (world.training.status.phase, world.training.status.since_best) == ("Training", 1)


def test_what_was_measured_counts_though_the_training_fails_before_all_have_measured():
    rules = {"retries": 0, "quorum": {"minimum": 2, "onMiss": "Fail"}}
    world = a_world(2, evaluation={"by": "Participants"}, **rules).in_round(1)
    while not world.live(Role.EVALUATE):
        world.all_succeed(Role.TRAIN).all_succeed(Role.AGGREGATE)
    world.succeeds(world.identity("north", Role.EVALUATE), metrics={"accuracy": 0.5})
    world.settle()
    world.fails(world.identity("south"))
    status = world.settle().training.status
    assert (status.phase, status.evaluated_round) == ("Failed", 1)
    assert status.metrics == world.record(1).status.metrics == {"accuracy": 0.5}
