"""A fine-tuning cannot be repeated, so it gets a fair chance, and its loss is named."""

from datetime import timedelta

import pytest

from fedoperator.rounds.observed import AWAITING_TURN, SITE_AWAY, Failure, Problem, WorkloadState
from fedoperator.verdicts.fine_tuned import list_saved as list_local
from fedtrain.contract import Role
from tests.support.rounds.resident_simulator import ResidentCluster
from tests.support.rounds.simulator import SimulatedCluster, a_training, with_a_budget

QUORUM = {"minimum": 2, "deadline": "1h"}
AT_A_SITE = [{"name": "north", "site": "north"}, {"name": "south"}]


def fine_tune(participants=2, make=SimulatedCluster, **changes):
    """A cluster in which south has its model, and north's fine-tuning has not started."""
    spec = {"rounds": 1, "quorum": QUORUM, "personalization": {"fineTune": {}}} | changes
    has_budget = spec.pop("budget", False)
    cluster = make(training=a_training(participants, **spec))
    if has_budget:
        with_a_budget(cluster, 9)
    for _ in range(20):
        if cluster.settle().active_tasks(Role.PERSONALIZE):
            break
        cluster.succeed_all()
    cluster.mark_ready(south := cluster.task("south", Role.PERSONALIZE))
    cluster.succeed(south)
    return cluster.settle()


def start(cluster):
    cluster.mark_ready(key := cluster.task("north", Role.PERSONALIZE))
    cluster.settle()
    return key


def read_north(cluster):
    return cluster.settle().round(1).status.personalization[0]


def wait(cluster, **amount):
    cluster.advance_time(**amount)
    return read_north(cluster).state


def test_one_that_runs_has_ten_deadlines():
    start(cluster := fine_tune())
    assert wait(cluster, minutes=599) == "Running"
    assert wait(cluster, minutes=1) == "Late"
    assert "10h" in read_north(cluster).message


@pytest.mark.parametrize("failure", [Failure.COUNTED, Failure.FREE])
@pytest.mark.parametrize("hours", [0, 5])
def test_a_failure_is_retried_for_one_deadline_from_the_first(failure, hours):
    key = start(cluster := fine_tune(retries=1))
    wait(cluster, hours=hours)
    first = cluster.now
    for _ in range(30):
        cluster.fail(key, failure)
        if read_north(cluster).state == "Retrying":
            cluster.now = cluster.last_plan.wake_at
        if read_north(cluster).is_lost:
            break
        key = start(cluster)
    assert cluster.now - first == timedelta(hours=1)
    assert 10 < key.attempt < 25  # it backs off
    assert cluster.training.status.phase == "Succeeded"


def test_a_retry_that_runs_may_end_after_that_deadline_but_not_fail_again():
    cluster = fine_tune()
    cluster.fail(start(cluster))
    read_north(cluster)
    wait(cluster, minutes=1)
    key = start(cluster)
    assert wait(cluster, hours=9) == "Running"
    cluster.fail(key)
    assert read_north(cluster).is_lost


def test_an_evicted_one_has_a_deadline_to_start_again():
    key = start(cluster := fine_tune())
    wait(cluster, hours=5)
    del cluster.jobs[key]
    cluster.settle()
    assert wait(cluster, minutes=59) == "Invited"
    start(cluster)
    assert wait(cluster, hours=5) == "Running"


@pytest.mark.parametrize("seconds", [0, 60])
def test_a_suspension_renews_the_time_for_retries(seconds):
    cluster = fine_tune(retries=0)
    cluster.fail(start(cluster))
    read_north(cluster)
    wait(cluster, seconds=seconds)
    cluster.edit_spec(suspend=True).settle()
    wait(cluster, hours=5)
    cluster.edit_spec(suspend=False).settle()
    cluster.fail(start(cluster))
    assert read_north(cluster).state == "Retrying"


def test_one_that_has_waited_for_its_turn_still_has_its_retries():
    cluster = fine_tune(retries=1)
    cluster.evict(start(cluster))
    read_north(cluster)
    wait(cluster, minutes=1)
    cluster.fail_to_start(cluster.task("north", Role.PERSONALIZE), AWAITING_TURN)
    read_north(cluster)
    wait(cluster, hours=2)
    cluster.fail(start(cluster))
    assert read_north(cluster).state == "Retrying"


@pytest.mark.parametrize("participants", [2, AT_A_SITE])
def test_one_that_gets_a_node_after_hours_has_a_deadline_to_start(participants):
    cluster = fine_tune(participants)
    cluster.fail_to_start(key := cluster.task("north", Role.PERSONALIZE), "Unschedulable")
    read_north(cluster)
    assert wait(cluster, hours=3) == "Invited"
    cluster._replace(key, problem=None)
    read_north(cluster)
    assert wait(cluster, minutes=59) == "Invited"
    assert wait(cluster, minutes=1) == "Late"


def test_a_broken_contract_is_not_retried():
    cluster = fine_tune()
    cluster.fail(start(cluster), Failure.CONTRACT, "NoEvaluate")
    assert read_north(cluster).state == "Failed"


def test_an_absent_site_has_one_deadline():
    cluster = fine_tune(AT_A_SITE)
    cluster.fail_to_start(cluster.task("north", Role.PERSONALIZE), SITE_AWAY)
    assert wait(cluster, minutes=59) == "Invited"
    assert wait(cluster, minutes=1) == "Late"


def test_a_site_that_goes_away_while_it_runs_has_one_deadline_for_each_absence():
    key = start(cluster := fine_tune(AT_A_SITE))
    away = Problem(reason=SITE_AWAY, message="it is silent")
    for _ in range(2):
        cluster._replace(key, state=WorkloadState.READY, problem=None)
        read_north(cluster)
        assert wait(cluster, hours=2) == "Running"
        cluster._replace(key, state=WorkloadState.PENDING, problem=away)
        read_north(cluster)
        assert wait(cluster, minutes=59) == "Running"
    assert wait(cluster, minutes=1) == "Late"


def test_resident_pods_that_are_done_do_not_wait_for_the_others():
    cluster = fine_tune(make=ResidentCluster, pods="Resident")
    key = start(cluster)
    wait(cluster, seconds=5)
    assert wait(cluster, seconds=5) == "Running"
    assert {name for name, _ in cluster.idle.stopping} == {"south"}
    cluster.succeed(key)
    assert read_north(cluster).state == "Reported"


@pytest.mark.parametrize("budget", [False, True])
def test_whoever_has_no_model_is_named_in_the_final_message_and_an_event(budget):
    start(cluster := fine_tune(budget=budget))
    wait(cluster, hours=10)
    status = cluster.training.status
    assert status.phase == "Succeeded"
    assert status.message.endswith("; the fine-tuned model is missing for north")
    (event,) = [one for one in cluster.events if one.warning and one.reason == "Late"]
    assert event.message.startswith("fine-tuning by north")


def test_nobody_is_named_if_all_have_reported():
    cluster = fine_tune()
    cluster.succeed(start(cluster))
    assert cluster.settle().training.status.message == "1 round published"


@pytest.mark.parametrize("participants", [2, AT_A_SITE])
def test_one_that_waits_for_room_again_has_a_new_deadline_to_start(participants):
    cluster = fine_tune(participants)
    for minutes in (2, 180):
        cluster.fail_to_start(key := cluster.task("north", Role.PERSONALIZE), "Unschedulable")
        read_north(cluster)
        wait(cluster, minutes=minutes)
        cluster._replace(key, problem=None)
        assert read_north(cluster).state == "Invited"
        start(cluster)
        cluster.evict(key)
        read_north(cluster)
        wait(cluster, minutes=1)


SCRATCH = {"claimName": "north-scratch"}
RECIPE = {"name": "SFT", "data": {"files": ["notes.jsonl"]}}


def list_saved(cluster):
    cluster.succeed(start(cluster))
    return [one.message for one in cluster.settle().events if one.reason == "FineTunedModelSaved"]


def test_an_event_names_the_claim_and_the_folder_of_the_attempt_that_succeeded():
    cluster = fine_tune([{"name": "north", "scratch": SCRATCH}, {"name": "south"}])
    cluster.fail(start(cluster))
    read_north(cluster)
    wait(cluster, minutes=1)
    (message,) = list_saved(cluster)
    assert "in digits-1a2b3c4d/north/personal/1-2 on the claim north-scratch" in message


@pytest.mark.promise
def test_no_folder_is_named_for_a_site_or_with_a_budget():
    cluster = fine_tune(AT_A_SITE)
    assert not list_saved(cluster)
    local = cluster.training.replace(namespace="local")
    assert [one.participant for one in list_local(local, cluster.round(1))] == ["south"]
    assert not list_local(local.replace(resource_version="7"), cluster.round(1))
    north = {"name": "north", "scratch": SCRATCH}
    assert not list_saved(fine_tune([north, {"name": "south"}], budget=True))


@pytest.mark.parametrize("recipe", [RECIPE, None])
def test_a_recipes_model_that_is_deleted_with_its_pod_counts_as_missing(recipe):
    """A script may have saved its model elsewhere."""
    cluster = fine_tune([{"name": "north", "scratch": SCRATCH}, {"name": "south"}], recipe=recipe)
    list_saved(cluster)
    assert cluster.training.status.message.endswith("missing for south") == bool(recipe)
