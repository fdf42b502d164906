"""Tests failures that count against spec.retries, failures that do not, and fatal failures."""

import pytest

from fedoperator.rounds.observed import Failure, Problem
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import a_cluster


def test_a_counted_failure_is_tried_again_after_a_back_off():
    cluster = a_cluster().in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.settle()
    north = cluster.participant("north")
    assert (north.state, north.failures, north.last_failure) == (
        "Retrying",
        1,
        "ScriptFailed: it went wrong",
    )
    assert cluster.last_plan.wake_at == north.not_before
    cluster.advance_time(seconds=3)
    cluster.settle()
    assert cluster.task("north").attempt == 2


def test_the_retries_of_one_round_run_out():
    cluster = a_cluster(retries=2).in_round(1)
    for attempt in (1, 2, 3):
        assert cluster.task("north").attempt == attempt
        cluster.fail(cluster.task("north"))
        cluster.settle()
        cluster.advance_time(minutes=1)
        cluster.settle()
    assert (cluster.participant("north").state, cluster.participant("north").failures) == (
        "Failed",
        3,
    )


def test_the_next_round_begins_with_new_retries():
    cluster = a_cluster(retries=0).in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.settle().in_round(2)
    assert (cluster.participant("north").state, cluster.participant("north").failures) == (
        "Invited",
        0,
    )


@pytest.mark.parametrize("reason", ["Disrupted", "ExchangeFull"])
def test_a_free_failure_is_charged_to_nobody(reason):
    cluster = a_cluster(retries=0).in_round(1)
    for _ in range(5):
        cluster.fail(cluster.task("north"), Failure.FREE, reason)
        cluster.settle()
        cluster.advance_time(minutes=6)
        cluster.settle()
    north = cluster.participant("north")
    assert (north.state, north.attempt, north.failures) == ("Invited", 6, 0)


def test_a_trainer_that_keeps_exhausting_its_node_blocks_the_training_but_is_retried():
    cluster, phases = a_cluster(retries=0, participants=1).in_round(1), []
    for _ in range(3):
        cluster.fail(cluster.task("north"), Failure.FREE, "NodePressure")
        status = cluster.settle().training.status
        phases.append((status.phase, status.reason))
        cluster.advance_time(minutes=6)
        cluster.settle()
    assert phases == [("Training", ""), ("Training", ""), ("Blocked", "NodePressure")]
    assert cluster.participant("north").attempt == 4


@pytest.mark.parametrize("failure", [Failure.CONTRACT, Failure.DATA])
def test_a_fatal_failure_is_not_tried_again(failure):
    cluster = a_cluster().in_round(1)
    cluster.fail(cluster.task("north"), failure)
    cluster.settle()
    assert cluster.participant("north").state == "Failed"


def test_a_script_that_breaks_the_contract_in_init_fails_the_training():
    cluster = a_cluster().settle().succeed_all()
    cluster.fail(cluster.task("north", Role.INIT), Failure.CONTRACT, "NoRounds")
    cluster.settle()
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Failed", "NoRounds")
    assert status.message == "participant north: it went wrong"


def test_an_init_that_fails_blocks_and_is_tried_again():
    cluster = a_cluster().settle().succeed_all()
    cluster.fail(cluster.task("north", Role.INIT))
    cluster.settle()
    assert (cluster.training.status.phase, cluster.training.status.reason) == (
        "Blocked",
        "ScriptFailed",
    )
    cluster.advance_time(minutes=1)
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_an_exchange_that_cannot_be_written_blocks_with_its_reason():
    cluster = a_cluster().settle()
    cluster.fail(cluster.active_tasks()[0], Failure.FREE, "ExchangeNotWritable")
    cluster.settle()
    assert cluster.training.status.reason == "ExchangeNotWritable"


def test_an_aggregation_that_keeps_failing_costs_no_participant_anything():
    cluster = a_cluster(retries=0).in_round(1)
    cluster.succeed_all(Role.TRAIN)
    for _ in range(4):
        cluster.fail(cluster.active_tasks(Role.AGGREGATE)[0], reason="MemoryError")
        cluster.settle()
        assert cluster.training.status.phase == "Blocked"
        cluster.advance_time(minutes=6)
        cluster.settle()
    assert {p.state for p in cluster.round().status.participants} == {"Reported"}
    cluster.run_to_end()
    path = cluster.round(1).status.global_model.path
    assert path == "digits-1a2b3c4d/global/1/5/model.safetensors"


def test_an_update_that_fails_inspection_costs_its_participant_the_round():
    cluster = a_cluster().in_round(1)
    cluster.succeed_all(Role.TRAIN)
    verdicts = {"verdicts": ".a.", "reasons": {"a": "NotFinite"}, "details": {"north": "NaN in w"}}
    cluster.succeed(cluster.active_tasks(Role.AGGREGATE)[0], **verdicts)
    cluster.settle()
    north = cluster.participant("north", 1)
    assert (north.state, north.reason, north.message) == ("Rejected", "NotFinite", "NaN in w")
    accepted = [p for p in cluster.round(1).status.participants if p.state == "Accepted"]
    assert sum(p.weight for p in accepted) == pytest.approx(1)
    assert north.weight is None
    assert any(e.reason == "NotFinite" for e in cluster.events)


def test_too_few_accepted_updates_miss_the_quorum_and_only_the_rejected_train_again():
    cluster = a_cluster(quorum={"minimum": 3}).in_round(1)
    cluster.succeed_all(Role.TRAIN)
    aggregator = cluster.active_tasks(Role.AGGREGATE)[0]
    verdicts = {"verdicts": ".a.", "reasons": {"a": "NotFinite"}}
    cluster.fail(aggregator, Failure.VERDICTS, "TooFewAccepted", **verdicts)
    cluster.settle()
    assert cluster.training.status.reason == "QuorumMissed"
    cluster.advance_time(minutes=1)
    cluster.settle()
    assert [(i.participant, i.attempt) for i in cluster.active_tasks(Role.TRAIN)] == [("north", 2)]
    cluster.run_to_end()
    assert cluster.training.status.phase == "Succeeded"
    candidates = cluster.round(1).status.candidates
    assert [(c.name, c.attempt) for c in candidates] == [("east", 1), ("north", 2), ("south", 1)]


def test_an_update_changed_after_inspection_is_left_out_of_the_next_aggregation():
    cluster = a_cluster(quorum={"minimum": 2}).in_round(1)
    cluster.succeed_all(Role.TRAIN)
    verdicts = {"verdicts": "a..", "reasons": {"a": "ChangedAfterInspection"}}
    cluster.fail(cluster.active_tasks(Role.AGGREGATE)[0], Failure.VERDICTS, "Changed", **verdicts)
    cluster.settle()
    assert [c.name for c in cluster.round(1).status.candidates] == ["north", "south"]
    assert cluster.active_tasks(Role.AGGREGATE)[0].attempt == 2


def test_verdicts_that_got_lost_are_asked_for_again():
    cluster = a_cluster().in_round(1)
    cluster.succeed_all(Role.TRAIN)
    cluster.fail(cluster.active_tasks(Role.AGGREGATE)[0], Failure.VERDICTS, "TooFewAccepted")
    cluster.settle()
    cluster.advance_time(minutes=1)
    cluster.settle()
    assert cluster.active_tasks(Role.AGGREGATE)[0].attempt == 2


def test_a_participant_complete_without_a_message_counts_and_is_filled_in_by_the_aggregation():
    cluster = a_cluster().in_round(1)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.succeed(identity, silent=identity.participant == "north")
    cluster.settle()
    assert cluster.participant("north").samples is None
    digest = "sha256:" + "1" * 64
    known = {"filled": {"north": {"samples": 30, "digest": digest}}}
    cluster.succeed(cluster.active_tasks(Role.AGGREGATE)[0], **known)
    cluster.settle()
    north = cluster.participant("north", 1)
    assert (north.samples, north.digest, north.state) == (30, digest, "Accepted")


@pytest.mark.parametrize("role", [Role.INIT, Role.AGGREGATE, Role.EVALUATE])
def test_a_result_that_nothing_can_replace_is_made_again_if_it_got_lost(role):
    cluster = a_cluster(rounds=1, evaluation={"by": "north"}).settle()
    while not cluster.active_tasks(role):
        cluster.succeed_all()
    cluster.succeed(cluster.active_tasks(role)[0], silent=True)
    cluster.settle()
    cluster.advance_time(minutes=1)
    cluster.settle()
    assert [i.attempt for i in cluster.active_tasks(role)] == [2]
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_job_deleted_by_hand_is_made_again_as_the_same_attempt():
    cluster = a_cluster().in_round(1)
    identity = cluster.task("north")
    del cluster.jobs[identity]
    cluster.settle()
    assert cluster.task("north") == identity
    assert cluster.participant("north").failures == 0


def test_a_record_deleted_by_hand_is_made_again():
    cluster = a_cluster().in_round(2)
    del cluster.rounds["digits-00002"]
    cluster.run_to_end()
    assert cluster.training.status.progress == "3/3"


def test_verdicts_from_before_a_round_was_deleted_by_hand_reject_nobody_else():
    cluster = a_cluster(quorum={"minimum": 2, "deadline": "10m"}).in_round(1)
    cluster.mark_ready(cluster.task("east"))
    cluster.succeed(cluster.task("north"))
    cluster.succeed(cluster.task("south"))
    cluster.settle().advance_time(minutes=11)
    fold = cluster.settle().task("", Role.AGGREGATE)
    # The aggregator gives verdicts only on the participants north and south, because east is late.
    told = {"verdicts": ".a", "reasons": {"a": "NotFinite"}}
    cluster.fail(fold, Failure.VERDICTS, "TooFewAccepted", **told)
    assert cluster.settle().participant("south").state == "Rejected"
    del cluster.rounds["digits-00001"]
    cluster.settle().succeed_all(Role.TRAIN)
    assert {p.state for p in cluster.round(1).status.participants} == {"Reported"}
    assert cluster.task("", Role.AGGREGATE).attempt == 2


@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
def test_who_comes_after_a_record_was_deleted_by_hand_gets_a_folder_all_the_same(make):
    cluster = make(2, rounds=4).in_round(1)
    cluster.edit_spec(
        participants=[{"name": name} for name in ("north", "south", "east")]
    ).in_round(2)
    del cluster.rounds["digits-00002"]
    cluster.edit_spec(participants=[{"name": name} for name in ("north", "south", "east", "west")])
    assert cluster.run_to_end().training.status.phase == "Succeeded"
    assert "west" in cluster.folders


def test_a_published_record_deleted_by_hand_does_not_repeat_its_round():
    cluster = a_cluster(rounds=2).in_round(2)
    del cluster.rounds["digits-00001"]
    cluster.run_to_end()
    assert [i.round for i in cluster.created if i.role is Role.AGGREGATE] == [1, 2]


def test_the_last_published_record_deleted_by_hand_does_not_repeat_its_round_either():
    stops = {"stop": {"metric": "accuracy", "target": 1}}
    cluster = a_cluster(evaluation={"by": "north"}, **stops).in_round(1)
    cluster.edit_spec(suspend=True).settle()
    # The first attempts have no Job after the suspension, so the operator starts second attempts.
    cluster.edit_spec(suspend=False).settle()
    cluster.succeed_all(Role.TRAIN).succeed_all(Role.AGGREGATE)
    model = cluster.training.status.global_model
    assert model.round == 1
    del cluster.rounds["digits-00001"]
    cluster.settle()
    assert (cluster.training.status.global_model, cluster.active_tasks(Role.TRAIN)) == (model, [])
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_records_deleted_by_hand_at_the_very_end_begin_no_further_round():
    cluster = a_cluster(rounds=2, evaluation={"by": "north"}).in_round(2)
    cluster.succeed_all().succeed_all(Role.AGGREGATE)
    cluster.rounds.clear()
    cluster.run_to_end()
    assert cluster.training.status.global_model.round == 2
    assert max(i.round for i in cluster.created) == 2


@pytest.mark.parametrize(("deadline", "phase"), [(None, "Blocked"), ("30m", "Training")])
def test_a_participant_that_cannot_start_is_reported_if_the_round_waits_only_for_it(
    deadline, phase
):
    cluster = a_cluster(quorum={"minimum": 1, "deadline": deadline}).in_round(1)
    cluster.fail_to_start(cluster.task("south"))
    for name in ("north", "east"):
        assert cluster.settle().training.status.phase == "Training", f"{name} is at work"
        cluster.succeed(cluster.task(name))
    assert cluster.settle().training.status.phase == phase
    assert cluster.training.status.reason == "ImagePullFailed"
    assert "south" in cluster.training.status.message


def test_participants_that_cannot_start_block_the_round_with_their_reason():
    cluster = a_cluster().in_round(1)
    for identity in cluster.active_tasks(Role.TRAIN)[:2]:
        cluster.fail_to_start(identity)
    cluster.settle()
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Blocked", "ImagePullFailed")
    assert status.message == "participant east: it cannot start"
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    cluster.settle()
    assert (cluster.training.status.phase, cluster.training.status.reason) == ("Training", "")


def test_a_startup_problem_is_forgotten_when_the_job_ends():
    cluster = a_cluster().settle()
    name = "digits-prepare-0-1"
    cluster.reconcile(crash_after=0)
    cluster.jobs.clear()
    cluster.problems = {name: Problem(reason="Refused", message="exceeded quota")}
    cluster.reconcile(crash_after=2)
    assert (cluster.training.status.phase, cluster.training.status.reason) == ("Blocked", "Refused")
    cluster.problems = {}
    cluster.settle()
    assert (cluster.training.status.phase, cluster.training.status.reason) == ("Pending", "")


def test_lies_in_a_termination_message_do_no_harm():
    cluster = a_cluster().in_round(1)
    lies = {
        "samples": -5,
        "digest": "../../etc",
        "metrics": {"loss": float("nan"), "a\nb": 1, "x": "y"},
    }
    cluster.succeed(cluster.task("north"), **lies)
    cluster.settle()
    north = cluster.participant("north")
    assert (north.samples, north.digest, north.metrics) == (None, None, {})


def test_an_initial_model_whose_maker_cannot_start_is_made_by_who_is_put_first_instead():
    cluster = a_cluster().settle().succeed_all(Role.PREPARE)
    assert [(i.role, i.participant) for i in cluster.active_tasks()] == [(Role.INIT, "north")]
    cluster.fail_to_start(cluster.active_tasks()[0], "ClaimMissing")
    assert cluster.settle().training.status.reason == "ClaimMissing"
    cluster.edit_spec(participants=[{"name": n} for n in ("south", "north", "east")]).settle()
    assert [(i.participant, i.attempt) for i in cluster.active_tasks(Role.INIT)] == [("south", 2)]
    cluster.mark_ready(cluster.active_tasks(Role.INIT)[0])
    cluster.settle().edit_spec(
        participants=[{"name": n} for n in ("north", "south", "east")]
    ).settle()
    assert [i.participant for i in cluster.active_tasks(Role.INIT)] == ["south"]
    assert cluster.run_to_end().training.status.phase == "Succeeded"


@pytest.mark.thorough
def test_a_weekend_of_failures_leaves_no_more_than_the_last_attempts():
    cluster = a_cluster().in_round(1).succeed_all(Role.TRAIN)
    for _ in range(60):
        for identity in cluster.active_tasks(Role.AGGREGATE):
            cluster.fail(identity, Failure.FREE, "OOMKilled")
        cluster.settle().advance_time(minutes=6)
        cluster.settle()
    left = sorted(i.attempt for i in cluster.jobs if i.role is Role.AGGREGATE)
    assert (len(left), left[-1]) == (11, 61)
