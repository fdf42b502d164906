"""Tests that a pod that reports wrong, huge or absurd results harms only its own participant."""

import json

import pytest

from fedoperator.rounds.observed import Failure
from fedtrain.contract import Message, Role
from tests.support.rounds.simulator import a_cluster


def size(record) -> int:
    return len(json.dumps(record.status.to_dict()))


@pytest.mark.parametrize("value", [10**400, -(10**400), 1e301, float("inf"), True, "1", None, []])
def test_numbers_that_cannot_be_summed_are_no_numbers(value):
    cluster = a_cluster().in_round(1)
    cluster.succeed(cluster.task("north"), seconds=value, metrics={"loss": value, "good": 2})
    cluster.settle()
    north = cluster.participant("north")
    assert (north.seconds, north.metrics) == (None, {"good": 2.0})


def test_a_name_with_a_line_break_is_no_name_of_a_metric():
    cluster = a_cluster().in_round(1)
    cluster.succeed(cluster.task("north"), metrics={"loss\n": 1, "loss": 2})
    cluster.settle()
    assert cluster.participant("north").metrics == {"loss": 2.0}


def test_a_reason_is_one_word_of_bounded_length():
    text = json.dumps({"reason": "A b\n" * 300, "message": "m", "result": {}})
    assert Message.decode(text).reason == "Ab" * 40
    cluster = a_cluster().in_round(1)
    cluster.fail(cluster.task("north"), reason="R" * 5000)
    cluster.settle()
    assert len(cluster.participant("north").reason) == 80


def test_many_evaluators_with_metrics_of_their_own_fit_into_one_round():
    cluster = a_cluster(rounds=1, evaluation={"by": "Participants"}).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    for identity in cluster.active_tasks():
        named = {f"{identity.participant}_{n}": 1.0 for n in range(20)} | {"accuracy": 0.5}
        cluster.succeed(identity, metrics=named)
    cluster.settle()
    metrics = cluster.training.status.metrics
    assert len(metrics) == 20
    assert metrics["accuracy"] == 0.5


def test_a_mean_of_large_numbers_stays_finite():
    cluster = a_cluster(rounds=1, evaluation={"by": "Participants"}).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    for identity in cluster.active_tasks():
        cluster.succeed(identity, metrics={"loss": 9e299}, samples=2**52)
    cluster.settle()
    assert cluster.training.status.metrics["loss"] == pytest.approx(9e299)


def test_an_evaluator_does_not_weigh_more_than_the_cap():
    cluster = a_cluster(rounds=1, evaluation={"by": "Participants"}, weight={"max": 10}).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    for identity, accuracy in zip(cluster.active_tasks(), (1.0, 0.1, 0.1), strict=True):
        cluster.succeed(identity, metrics={"accuracy": accuracy}, samples=2**52)
    cluster.settle()
    assert cluster.training.status.metrics["accuracy"] == pytest.approx(0.4)


@pytest.mark.release
@pytest.mark.thorough
def test_the_record_of_a_thousand_talkative_participants_fits_into_etcd():
    names = [{"name": f"participant-with-quite-a-long-name-{n:04d}"} for n in range(1000)]
    spec = {"evaluation": {"by": "Participants"}, "personalization": {"fineTune": {}}}
    cluster = a_cluster(participants=3, rounds=1, retries=1, **spec)
    cluster.edit_spec(participants=names).in_round(1)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.jobs[identity] = cluster.jobs[identity]
        cluster.fail(identity, reason="ScriptFailed")
        trouble = cluster.jobs[identity].problem
        object.__setattr__(trouble, "message", "x" * 1950)
    cluster.settle()
    cluster.advance_time(minutes=1)
    cluster.settle()
    named = {f"a_metric_with_a_rather_long_name_{n}": 0.1234567890123 for n in range(20)}
    for role in (Role.TRAIN, Role.AGGREGATE, Role.EVALUATE, Role.PERSONALIZE):
        for identity in cluster.active_tasks(role):
            told = {} if role is Role.AGGREGATE else {"metrics": named, "before": named}
            cluster.succeed(identity, **told)
        cluster.settle()
    record = cluster.round(1)
    assert cluster.training.status.phase == "Succeeded"
    assert all(t.before and t.metrics for t in record.status.personalization)
    assert record.status.participants[0].last_failure.startswith("ScriptFailed: xxx")
    assert size(record) < 1_400_000, size(record)


@pytest.mark.parametrize("failing", [False, True])
def test_an_evaluator_that_never_starts_or_always_fails_is_late(failing):
    quorum = {"minimum": 2, "deadline": "10m"}
    cluster = a_cluster(rounds=2, evaluation={"by": "Participants"}, quorum=quorum).in_round(2)
    for _ in range(20):
        stuck = [i for i in cluster.active_tasks(Role.EVALUATE) if i.participant == "north"]
        for identity in cluster.active_tasks():
            if identity not in stuck:
                cluster.succeed(identity)
            elif failing:
                cluster.fail(identity, Failure.FREE, "ExchangeFull")
            else:
                cluster.fail_to_start(identity)
        cluster.settle()
        cluster.advance_time(minutes=6)
        cluster.settle()
    assert cluster.training.status.phase == "Succeeded"
    late = next(e for e in cluster.round(1).status.evaluation if e.name == "north")
    assert late.state == "Late"


def test_an_evaluation_that_cannot_start_is_named_while_everything_waits_for_it():
    cluster = a_cluster(rounds=1, evaluation={"by": "north"}).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    cluster.fail_to_start(cluster.active_tasks()[0])
    cluster.settle()
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Blocked", "ImagePullFailed")
    assert status.message == "evaluation: participant north: it cannot start"


def test_an_evaluator_that_never_reports_uses_up_its_retries():
    cluster = a_cluster(rounds=1, retries=1, evaluation={"by": "north"}).in_round(1)
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    for _ in range(2):
        cluster.succeed(cluster.active_tasks()[0], silent=True)
        cluster.settle()
        cluster.advance_time(minutes=1)
        cluster.settle()
    assert cluster.training.status.phase == "Succeeded"
    assert cluster.round(1).status.evaluation[0].reason == "ResultLost"


@pytest.mark.parametrize("seconds", [9e299, -9e299])
def test_absurd_seconds_cost_the_round_nothing(seconds):
    cluster = a_cluster(quorum={"minimum": 1}).in_round(1)
    cluster.fail_to_start(cluster.task("south"))
    for name in ("north", "east"):
        cluster.mark_ready(cluster.task(name))
        cluster.settle()
        cluster.succeed(cluster.task(name), seconds=seconds)
    assert cluster.settle().participant("north").state == "Reported"
