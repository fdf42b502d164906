"""Tests when a round closes, and what happens if too few participants report."""

import pytest

from fedoperator.rounds.observed import Failure
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster


def test_a_round_waits_for_everyone_while_they_may_still_report():
    cluster = a_cluster().in_round(1)
    cluster.succeed(cluster.task("north"))
    cluster.succeed(cluster.task("south"))
    cluster.settle()
    assert cluster.round().status.phase == "Training"


def test_a_round_closes_without_those_that_failed_if_the_quorum_reported():
    cluster = a_cluster(retries=0).in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.succeed(cluster.task("south"))
    cluster.succeed(cluster.task("east"))
    cluster.settle()
    assert [c.name for c in cluster.round().status.candidates] == ["east", "south"]
    assert [i.role for i in cluster.active_tasks()] == [Role.AGGREGATE]


def test_a_quorum_that_cannot_be_reached_is_missed_at_once_and_the_others_continue():
    cluster = a_cluster(retries=0, quorum={"minimum": 3}).in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.settle()
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Blocked", "QuorumMissed")
    assert "north: ScriptFailed" in status.message
    assert {i.participant for i in cluster.active_tasks()} == {"south", "east"}


def test_after_a_missed_quorum_what_was_reported_is_kept_and_the_rest_is_invited_again():
    cluster = a_cluster(retries=0, quorum={"minimum": 3}).in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.succeed(cluster.task("south"))
    cluster.settle()
    cluster.advance_time(minutes=1)
    cluster.settle()
    assert cluster.participant("south").state == "Reported"
    assert (cluster.participant("north").attempt, cluster.participant("north").failures) == (2, 0)
    cluster.run_to_end()
    assert cluster.training.status.phase == "Succeeded"
    assert len([i for i in cluster.created if i.participant == "south" and i.round == 1]) == 1


def test_a_change_of_the_spec_ends_the_back_off():
    cluster = a_cluster(retries=0, quorum={"minimum": 3}).in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.settle()
    assert cluster.participant("north").state == "Failed"
    cluster.edit_spec(retries=1).settle()
    assert cluster.participant("north").attempt == 2


def test_a_lowered_quorum_closes_the_round():
    cluster = a_cluster(retries=0, quorum={"minimum": 3}).in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.succeed(cluster.task("south"))
    cluster.succeed(cluster.task("east"))
    cluster.settle()
    cluster.edit_spec(quorum={"minimum": 2}).settle()
    assert cluster.round().status.phase == "Aggregating"


def test_on_miss_fail_ends_the_training():
    cluster = a_cluster(retries=0, quorum={"minimum": 3, "onMiss": "Fail"}).in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.settle()
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Failed", "QuorumMissed")
    assert cluster.active_tasks() == []
    assert {p.state for p in cluster.round().status.participants} == {"Failed", "Dropped"}


def test_on_miss_fail_ends_the_training_though_its_status_was_not_written_at_first():
    cluster = a_cluster(retries=0, quorum={"minimum": 3, "onMiss": "Fail"}).in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.reconcile(crash_after=1)
    cluster.settle()
    assert (cluster.training.status.phase, cluster.training.status.reason) == (
        "Failed",
        "QuorumMissed",
    )


@pytest.mark.parametrize("writes", range(4))
def test_a_missed_quorum_ends_with_the_same_message_and_counts_after_any_crash(writes):
    cluster = a_cluster(retries=0, quorum={"minimum": 3, "onMiss": "Fail"}).in_round(1)
    for identity in cluster.active_tasks():
        cluster.mark_ready(identity)
    cluster.settle()
    cluster.fail(cluster.task("north"))
    cluster.reconcile(crash_after=writes)
    status = cluster.settle().training.status
    assert (status.participants.running, status.participants.failed) == (0, 3)
    assert "north: ScriptFailed: it went wrong" in status.message


def test_nothing_stays_open_when_a_training_ends():
    changes = {"retries": 0, "evaluation": {"by": "north"}}
    cluster = a_cluster(quorum={"minimum": 3, "onMiss": "Fail"}, **changes).in_round(2)
    assert cluster.active_tasks(Role.EVALUATE)
    cluster.fail(cluster.task("south"))
    cluster.settle()
    assert cluster.training.status.phase == "Failed"
    assert cluster.round(1).status.evaluation[0].state == "Dropped"
    assert cluster.active_tasks() == []


def test_a_hopeless_round_does_not_keep_the_operator_busy():
    cluster = a_cluster(2, retries=0).in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.settle()
    cluster.edit_spec(participants=[{"name": "south"}]).settle()
    cluster.advance_time(minutes=10)
    plan = cluster.settle().reconcile()
    assert plan.wake_at is None or plan.wake_at > cluster.now


def test_after_a_missed_quorum_others_are_invited_in_the_place_of_those_that_failed():
    """A participant with broken data must not block a round while other participants are idle."""
    chosen = {"fraction": 0.4, "minimum": 2}
    cluster = a_cluster(5, selection=chosen, quorum={"minimum": 2}).in_round(1)
    broken, other = cluster.active_tasks(Role.TRAIN)
    cluster.succeed(other)
    cluster.fail(broken, Failure.DATA, "NotFinite")
    cluster.settle()
    assert cluster.training.status.reason == "QuorumMissed"
    cluster.advance_time(minutes=1)
    cluster.settle()
    live = {i.participant for i in cluster.active_tasks(Role.TRAIN)}
    assert broken.participant in live
    assert len(live) == 2
    (stranger,) = live - {broken.participant}
    cluster.fail(cluster.task(broken.participant), Failure.DATA, "NotFinite")
    cluster.succeed(cluster.task(stranger))
    cluster.settle()
    names = sorted([stranger, other.participant])
    assert [c.name for c in cluster.round(1).status.candidates] == names


def test_newcomers_take_the_place_of_invited_ones_that_were_all_removed():
    cluster = a_cluster(2, quorum={"minimum": 1}).in_round(1)
    cluster.edit_spec(participants=[{"name": "new-a"}, {"name": "new-b"}]).settle()
    cluster.run_to_end()
    assert cluster.training.status.phase == "Succeeded"
    accepted = [p.name for p in cluster.round(1).status.participants if p.state == "Accepted"]
    assert accepted
    assert set(accepted) <= {"new-a", "new-b"}


def test_one_wrong_command_does_not_fail_a_federation_in_which_others_are_left():
    cluster = a_cluster(3, selection={"fraction": 0.1}, quorum={"minimum": 1}).in_round(1)
    (only,) = cluster.active_tasks(Role.TRAIN)
    cluster.fail(only, Failure.CONTRACT, "CommandNotFound")
    cluster.settle()
    assert (cluster.training.status.phase, cluster.training.status.reason) == (
        "Blocked",
        "QuorumMissed",
    )
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_script_that_breaks_the_contract_everywhere_fails_the_training():
    cluster = a_cluster().in_round(1)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.fail(identity, Failure.CONTRACT, "NoSubmit")
    cluster.settle()
    assert (cluster.training.status.phase, cluster.training.status.reason) == ("Failed", "NoSubmit")


def test_bad_data_of_one_participant_costs_that_participant_its_round_only():
    cluster = a_cluster().in_round(1)
    cluster.fail(cluster.task("north"), Failure.DATA, "NotFinite")
    cluster.settle()
    assert cluster.participant("north").state == "Failed"
    cluster.run_to_end()
    assert cluster.training.status.phase == "Succeeded"


def test_removing_participants_below_the_quorum_blocks_and_names_the_remedy():
    cluster = a_cluster().in_round(1)
    cluster.edit_spec(participants=[{"name": "south"}]).settle()
    status = cluster.training.status
    assert (status.phase, status.reason) == ("Blocked", "NotEnoughParticipants")
    assert "spec.participants has only 1" in status.message
    assert "lower spec.quorum.minimum" in status.message
    assert {i.participant for i in cluster.active_tasks(Role.TRAIN)} == {"south"}


def test_a_participant_removed_mid_round_is_dropped_and_the_round_continues():
    cluster = a_cluster().in_round(1)
    cluster.edit_spec(participants=[{"name": "south"}, {"name": "east"}]).settle()
    assert cluster.participant("north").state == "Dropped"
    cluster.run_to_end()
    assert cluster.training.status.phase == "Succeeded"


def test_a_participant_added_mid_round_joins_at_the_next():
    cluster = a_cluster(2, rounds=2).in_round(1)
    names = [{"name": n} for n in ("north", "south", "late-comer")]
    cluster.edit_spec(participants=names).settle()
    assert {i.participant for i in cluster.active_tasks(Role.TRAIN)} == {"north", "south"}
    cluster.run_to_end()
    assert [p.name for p in cluster.round(2).status.participants] == [
        "late-comer",
        "north",
        "south",
    ]


def test_a_newcomer_whose_folder_is_not_made_yet_does_not_keep_the_operator_busy():
    cluster = a_cluster(3, retries=0, quorum={"minimum": 3}).in_round(1)
    cluster.fail(cluster.task("north"), Failure.DATA, "NotFinite")
    cluster.settle()
    others = [p.name for p in cluster.training.spec.participants if p.name != "north"]
    cluster.edit_spec(participants=[{"name": name} for name in [*others, "newcomer"]]).settle()
    cluster.advance_time(minutes=1)
    plan = cluster.settle().reconcile()
    assert plan.wake_at is not None
    assert plan.wake_at > cluster.now


def test_a_round_deleted_by_hand_is_recreated_with_the_results_of_its_jobs():
    cluster = a_cluster(3).in_round(1)
    for identity in cluster.active_tasks(Role.TRAIN):
        cluster.mark_ready(identity)
    cluster.settle()
    del cluster.rounds["digits-00001"]
    cluster.reconcile()
    assert {p.state for p in cluster.round(1).status.participants} == {"Running"}


def test_a_quorum_raised_while_it_aggregates_holds_from_the_next_round_on():
    cluster = a_cluster(quorum={"minimum": 2}, retries=0).in_round(1)
    cluster.fail(cluster.task("north"))
    cluster.succeed_all(Role.TRAIN)
    cluster.evict(cluster.active_tasks(Role.AGGREGATE)[0])
    cluster.edit_spec(quorum={"minimum": 3}).settle()
    again = cluster.workloads[cluster.active_tasks(Role.AGGREGATE)[0]].task
    assert (again.minimum, len(again.candidates)) == (2, 2)


def test_more_participants_and_a_higher_quorum_in_one_edit_do_not_end_a_training():
    cluster = a_cluster(3, quorum={"minimum": 3, "onMiss": "Fail"}).in_round(1)
    names = ["north", "south", "east", "west", "centre"]
    more = {"participants": [{"name": name} for name in names]}
    cluster.edit_spec(**more, quorum={"minimum": 5, "onMiss": "Fail"}).settle()
    assert (cluster.training.status.phase, cluster.training.status.reason) == (
        "Blocked",
        "QuorumMissed",
    )
    assert cluster.run_to_end().training.status.phase == "Succeeded"
    assert {p.name for p in cluster.round(1).status.participants} == set(names)


def test_who_is_replaced_by_another_does_not_end_a_training():
    cluster = a_cluster(2, quorum={"minimum": 2, "onMiss": "Fail"}).in_round(1)
    cluster.edit_spec(participants=[{"name": "north"}, {"name": "new-south"}]).settle()
    assert cluster.training.status.phase == "Training"
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_folders_that_nobody_waits_for_any_more_do_not_block_a_round():
    cluster = a_cluster(3, selection={"fraction": 0.5}, quorum={"minimum": 2}).in_round(1)
    cluster.fail(cluster.active_tasks(Role.TRAIN)[0], Failure.DATA, "NotFinite")
    cluster.settle()
    names = [p.name for p in cluster.training.spec.participants]
    cluster.edit_spec(participants=[{"name": name} for name in [*names, "newcomer"]]).settle()
    cluster.advance_time(minutes=1)
    cluster.settle()
    cluster.fail(cluster.active_tasks(Role.PREPARE)[0], Failure.FREE, "ExchangeFull")
    assert cluster.settle().training.status.reason == "ExchangeFull"
    cluster.edit_spec(quorum={"minimum": 1}).settle()
    cluster.fail(cluster.active_tasks(Role.PREPARE)[0], Failure.FREE, "ExchangeFull")
    assert cluster.settle().training.status.phase == "Training"


def test_the_first_failure_keeps_the_command_at_the_end_of_its_message():
    cluster = a_cluster(retries=0, quorum={"minimum": 3}).in_round(1)
    message = f"{'the ledger lacks a training; ' * 25}run `fedtrain privacy charge`"
    cluster.message = lambda *_: message
    for name in ("north", "south", "east"):
        cluster.fail(cluster.task(name))
    status = cluster.settle().training.status
    assert message in status.message
    assert status.message.endswith("reported updates are kept")


@pytest.mark.parametrize("minimum", [1, 2])
def test_only_a_quorum_above_one_can_be_lowered(minimum):
    cluster = a_cluster(minimum, retries=0).in_round(1)
    cluster.fail(cluster.task("north"))
    status = cluster.settle().training.status
    assert status.reason == "QuorumMissed"
    assert ("spec.quorum.minimum" in status.message) == (minimum > 1)
