"""Tests that a metric belongs to the model that was evaluated, and that spec.stop reads only
metrics of evaluations.
"""

import pytest

from fedoperator.api.status import BestModel
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.observed import Failure
from fedoperator.rounds.scores import target
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster


def test_a_model_is_evaluated_beside_the_next_round():
    cluster = a_cluster(evaluation={"by": "north"}).in_round(2)
    roles = {(i.role, i.round) for i in cluster.active_tasks()}
    assert roles == {(Role.TRAIN, 2), (Role.EVALUATE, 1)}


def test_the_round_after_the_next_waits_for_the_evaluation():
    cluster = a_cluster(evaluation={"by": "north"}).in_round(2)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    assert cluster.training.status.global_model.round == 2
    assert {(i.role, i.round) for i in cluster.active_tasks()} == {
        (Role.EVALUATE, 1),
        (Role.EVALUATE, 2),
    }
    assert cluster.training.status.phase == "Evaluating"
    cluster.succeed(next(i for i in cluster.active_tasks() if i.round == 1))
    cluster.settle()
    assert cluster.training.status.round == 3


def test_with_stop_the_next_round_waits():
    rules = {"metric": "accuracy", "target": 0.99}
    cluster = a_cluster(evaluation={"by": "north"}, stop=rules).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    assert [i.role for i in cluster.active_tasks()] == [Role.EVALUATE]


def test_the_last_model_is_always_evaluated():
    cluster = a_cluster(rounds=3, evaluation={"by": "north", "every": 2}).run_to_end()
    assert [i.round for i in cluster.created if i.role is Role.EVALUATE] == [2, 3]
    assert cluster.training.status.evaluated_round == 3


def test_metrics_are_the_mean_weighted_by_samples():
    cluster = a_cluster(rounds=1, evaluation={"by": "Participants"}).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    for identity, accuracy, samples in zip(
        cluster.active_tasks(), (1.0, 0.5, 0.0), (10, 30, 60), strict=True
    ):
        cluster.succeed(identity, metrics={"accuracy": accuracy}, samples=samples)
    cluster.settle()
    assert cluster.training.status.metrics == {"accuracy": pytest.approx(0.25)}
    assert cluster.training.status.score == "accuracy=0.25"


def test_a_target_ends_the_training_early():
    rules = {"metric": "accuracy", "target": 0.2}
    cluster = a_cluster(rounds=9, evaluation={"by": "north"}, stop=rules).run_to_end()
    status = cluster.training.status
    assert (status.phase, status.reason, status.global_model.round) == (
        "Succeeded",
        "StoppedEarly",
        2,
    )


def test_patience_ends_a_training_that_no_longer_gets_better():
    rules = {"metric": "loss", "patience": 2, "mode": "Min"}
    cluster = a_cluster(rounds=9, evaluation={"by": "north"}, stop=rules).settle()
    losses = {1: 1.0, 2: 0.5, 3: 0.6, 4: 0.5, 5: 0.1}
    while not cluster.training.status.terminal:
        for identity in cluster.active_tasks(Role.EVALUATE):
            cluster.succeed(identity, metrics={"loss": losses[identity.round]})
        cluster.settle().succeed_all()
    assert cluster.training.status.global_model.round == 4
    best = cluster.training.status.best
    values = dict.fromkeys(cluster.training.spec.evaluator_names, 0.5)
    assert best == BestModel(
        metric="loss", mode="Min", round=2, value=0.5, values=values, model=best.model
    )
    assert best.model.folder == "global/2/1"


def test_the_best_of_another_metric_does_not_count():
    rules = {"metric": "accuracy", "patience": 2}
    cluster = a_cluster(rounds=9, evaluation={"by": "north"}, stop=rules).in_round(3)
    assert cluster.training.status.best.round == 2
    cluster.edit_spec(stop={"metric": "f1", "patience": 2})
    while not cluster.training.status.terminal:
        for identity in cluster.active_tasks(Role.EVALUATE):
            cluster.succeed(identity, metrics={"accuracy": 0.9, "f1": 0.001})
        cluster.settle().succeed_all()
    best = cluster.training.status.best
    values = dict.fromkeys(cluster.training.spec.evaluator_names, 0.001)
    assert best == BestModel(
        metric="f1", mode="Max", round=3, value=0.001, values=values, model=best.model
    )
    assert cluster.training.status.global_model.round == 5


def test_a_newcomer_evaluates_only_when_its_folder_has_been_made():
    cluster = a_cluster(2, rounds=1, evaluation={"by": "Participants"}).in_round(1)
    cluster.succeed_all(Role.TRAIN)
    cluster.edit_spec(participants=[{"name": n} for n in ("north", "south", "late-comer")])
    cluster.succeed_all(Role.AGGREGATE)
    assert [i.role for i in cluster.active_tasks()] == [Role.PREPARE]
    assert cluster.training.status.phase == "Evaluating"
    cluster.succeed_all(Role.PREPARE)
    assert {(i.role, i.participant) for i in cluster.active_tasks()} == {
        (Role.EVALUATE, name) for name in ("north", "south", "late-comer")
    }
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_failed_evaluation_does_not_hold_up_the_training():
    cluster = a_cluster(rounds=1, retries=0, evaluation={"by": "north"}).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    cluster.fail(cluster.task("north", Role.EVALUATE))
    cluster.settle()
    assert cluster.training.status.phase == "Succeeded"
    assert cluster.training.status.metrics == {}


def test_rounds_lowered_to_the_current_one_end_the_training_with_an_evaluation():
    cluster = a_cluster(rounds=9, evaluation={"by": "north", "every": 5}).in_round(2)
    cluster.edit_spec(rounds=2).run_to_end()
    assert cluster.training.status.evaluated_round == 2


@pytest.mark.parametrize(("mode", "value", "expected"), [("Max", 0.9, True), ("Min", 0.9, False)])
def test_a_target_is_a_floor_or_a_ceiling(mode, value, expected):
    from tests.support.rounds.simulator import a_spec

    rules = {"metric": "m", "target": 0.5, "mode": mode}
    spec = TrainingSpec.model_validate(a_spec(stop=rules, evaluation={}))
    assert target.is_reached(spec.stopping, value) is expected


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
    from tests.support.rounds.simulator import a_spec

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
    from tests.support.rounds.simulator import a_spec

    rules = {"metric": "loss", "target": 0.5, **({"mode": mode} if mode else {})}
    spec = TrainingSpec.model_validate(a_spec(stop=rules, evaluation={"lessIsBetter": listed}))
    assert target.is_reached(spec.stopping, 0.81) is expected
    assert spec.less_is_better("loss") is not expected


@pytest.mark.parametrize(
    ("spec", "said"),
    [
        ({"stop": {"metric": "acuracy", "target": 0.2}}, "spec.stop.metric: acuracy was not"),
        ({"keep": {"best": 1, "metric": "acuracy"}}, "spec.keep.metric: acuracy was not"),
    ],
)
def test_an_unmeasured_metric_is_reported_with_a_suggestion(spec, said):
    cluster = a_cluster(rounds=1, evaluation={"by": "Participants"}, **spec).run_to_end()
    (event,) = [e for e in cluster.events if e.reason == "MetricMissing"]
    assert event.warning
    assert event.message.startswith(said)
    assert event.message.endswith("(got: accuracy); did you mean accuracy?")


def test_a_metric_that_was_measured_is_not_complained_about():
    rules = {"metric": "accuracy", "patience": 1}
    cluster = a_cluster(rounds=3, evaluation={"by": "north"}, stop=rules).run_to_end()
    assert not [e for e in cluster.events if e.reason == "MetricMissing"]


def test_a_metric_is_reported_missing_if_nothing_was_measured():
    rules = {"metric": "accuracy", "target": 0.9}
    cluster = a_cluster(rounds=1, evaluation={"by": "north"}, stop=rules).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    cluster.succeed(cluster.task("north", Role.EVALUATE), metrics={})
    cluster.settle()
    (event,) = [e for e in cluster.events if e.reason == "MetricMissing"]
    assert "(got: none); have evaluate() return it" in event.message


def test_the_mean_covers_the_stored_metrics_whenever_they_were_reported():
    """A FederatedRound has no room for sixty evaluators with twenty metrics each."""
    cluster = a_cluster(60, rounds=2, evaluation={"by": "Participants"}).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    first, *others = cluster.active_tasks(Role.EVALUATE)
    for identity in others:
        cluster.succeed(identity, metrics={f"m{n:02}": 1.0 for n in range(20)})
    cluster.settle()
    cluster.succeed(first, metrics={f"m{n:02}": 61.0 for n in range(20)})
    cluster.settle()
    told = cluster.round(1).status.metrics
    assert set(told) == {name for e in cluster.round(1).status.evaluation for name in e.metrics}
    assert list(told.values()) == [pytest.approx(2.0)] * len(told)
    cluster.succeed_all(Role.TRAIN)
    assert cluster.round(1).status.metrics == told


def test_an_evaluation_that_waits_for_folders_that_cannot_be_made_says_so():
    cluster = a_cluster(rounds=1, evaluation={"by": "Participants"}).in_round(1)
    names = [*(p.name for p in cluster.training.spec.participants), "newcomer"]
    cluster.edit_spec(participants=[{"name": name} for name in names])
    cluster.succeed_all(Role.TRAIN)
    cluster.succeed(cluster.active_tasks(Role.AGGREGATE)[0])
    cluster.settle()
    cluster.fail(cluster.active_tasks(Role.PREPARE)[0], Failure.FREE, "ExchangeNotWritable")
    cluster.settle()
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Blocked", "ExchangeNotWritable")


def test_an_evaluation_of_the_round_before_that_waits_for_folders_says_so():
    cluster = a_cluster(rounds=5).in_round(3)
    cluster.edit_spec(evaluation={"evaluator": {"name": "judge"}, "every": 2}).settle()
    cluster.fail_to_start(cluster.task("", Role.PREPARE), "ClaimMissing")
    assert cluster.settle().training.status.phase == "Training", "round 3 goes on"
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    status = cluster.training.status
    assert (status.phase, status.reason, status.round) == ("Blocked", "ClaimMissing", 3)
    cluster.succeed_all(Role.PREPARE)
    assert (cluster.training.status.reason, cluster.training.status.round) == ("", 3)
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_an_evaluation_that_keeps_failing_of_a_full_exchange_says_so():
    cluster = a_cluster(rounds=1, evaluation={"by": "north"}).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    cluster.fail(cluster.active_tasks(Role.EVALUATE)[0], Failure.FREE, "ExchangeFull")
    cluster.settle()
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Blocked", "ExchangeFull")
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_patience_counts_evaluations_however_often_there_is_one():
    rules = {"metric": "accuracy", "patience": 3}
    cluster = a_cluster(rounds=30, evaluation={"by": "north", "every": 5}, stop=rules).in_round(9)
    assert cluster.training.status.best.round == 5
    cluster.edit_spec(evaluation={"by": "north", "every": 1}).settle()
    while not cluster.training.status.terminal:
        for identity in cluster.active_tasks():
            worse = {"metrics": {"accuracy": 0.01}} if identity.role is Role.EVALUATE else {}
            cluster.succeed(identity, **worse)
        cluster.settle()
    evaluated = [r.spec.round for r in cluster.rounds.values() if r.status.metrics]
    assert evaluated == [5, 8, 9, 10]


@pytest.mark.parametrize(
    ("asked", "by"),
    [(None, set()), ({"by": "south"}, {"south"}), ({"evaluator": {"name": "judge"}}, {"judge"})],
)
def test_an_evaluator_who_cannot_start_and_is_not_asked_any_more_holds_up_nobody(asked, by):
    cluster = a_cluster(evaluation={"by": "north"}).in_round(2)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    for stuck in cluster.active_tasks(Role.EVALUATE):
        cluster.fail_to_start(stuck, "ClaimMissing")
    assert cluster.settle().training.status.reason == "ClaimMissing"
    cluster.edit_spec(evaluation=asked).settle()
    assert {i.participant for i in cluster.active_tasks(Role.EVALUATE)} <= by
    cluster.run_to_end()
    assert {i.participant for i in cluster.finished if i.role is Role.EVALUATE} == by


def test_the_last_model_is_measured_though_its_evaluator_was_replaced_meanwhile():
    cluster = a_cluster(rounds=1, evaluation={"evaluator": {"name": "judge"}}).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    assert [i.participant for i in cluster.active_tasks(Role.EVALUATE)] == ["judge"]
    cluster.edit_spec(evaluation={"evaluator": {"name": "other"}}).run_to_end()
    assert cluster.training.status.metrics == {"accuracy": 0.1}


def test_fewer_rounds_in_the_middle_of_one_measure_no_earlier_model():
    cluster = a_cluster(rounds=10, evaluation={"by": "north", "every": 5}).in_round(3)
    cluster.edit_spec(rounds=1).run_to_end()
    assert {i.round for i in cluster.created if i.role is Role.EVALUATE} == {3}


def test_a_record_deleted_by_hand_while_suspended_counts_no_evaluation_twice():
    rules = {"metric": "accuracy", "patience": 2}
    cluster = a_cluster(rounds=9, evaluation={"by": "north"}, stop=rules).in_round(2)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    measured = cluster.active_tasks(Role.EVALUATE)[0]
    cluster.succeed(measured, metrics={"accuracy": 0.01})
    cluster.edit_spec(suspend=True).settle()
    del cluster.rounds["digits-00002"], cluster.jobs[measured]
    cluster.settle().edit_spec(suspend=False).settle()
    cluster.succeed_all(Role.PREPARE).succeed_all(Role.EVALUATE)
    assert (cluster.training.status.phase, cluster.training.status.since_best) == ("Training", 1)


def test_partial_evaluations_count_if_the_training_fails():
    rules = {"retries": 0, "quorum": {"minimum": 2, "onMiss": "Fail"}}
    cluster = a_cluster(2, evaluation={"by": "Participants"}, **rules).in_round(1)
    while not cluster.active_tasks(Role.EVALUATE):
        cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    cluster.succeed(cluster.task("north", Role.EVALUATE), metrics={"accuracy": 0.5})
    cluster.settle()
    cluster.fail(cluster.task("south"))
    status = cluster.settle().training.status
    assert (status.phase, status.evaluated_round) == ("Failed", 1)
    assert status.metrics == cluster.round(1).status.metrics == {"accuracy": 0.5}
