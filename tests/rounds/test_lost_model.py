"""A global model that nobody can read blocks the training, and counts against no participant."""

import pytest

from fedoperator.rounds.observed import Failure, Problem
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster


def fail_all(cluster, reason="BaseUnreadable", failure=Failure.COUNTED, role=Role.TRAIN):
    """One after the other, so that the operator sees each failure by itself."""
    for key in cluster.active_tasks(role):
        cluster.fail(key, failure, reason)
        cluster.settle()


def get_state(cluster):
    return cluster.training.status.phase, cluster.training.status.reason


@pytest.mark.parametrize("on_miss", ["Retry", "Fail"])
@pytest.mark.parametrize("count", [1, 3])
def test_it_stays_blocked_without_blame_until_the_model_is_back(on_miss, count):
    quorum = {"minimum": count, "onMiss": on_miss}
    cluster = a_cluster(count, retries=0, quorum=quorum).in_round(2)
    for _ in range(5):
        fail_all(cluster)
        assert get_state(cluster) == ("Blocked", "GlobalModelLost")
        assert {(p.state, p.failures) for p in cluster.round().status.participants} == {
            ("Retrying", 0)
        }
        cluster.advance_time(minutes=5)
        for key in cluster.settle().active_tasks():
            cluster.mark_ready(key)
        assert get_state(cluster.settle()) == ("Blocked", "GlobalModelLost")
    status = cluster.training.status
    assert (status.participants.failed, "participant" in status.message) == (0, False)
    status = cluster.run_to_end().training.status
    assert (status.phase, status.lost_updates) == ("Succeeded", None)


def test_one_participant_that_cannot_read_it_blocks_nothing():
    cluster = a_cluster(retries=0).in_round(1)
    cluster.fail(cluster.task("north"), reason="BaseUnreadable")
    assert get_state(cluster.settle()) == ("Training", "")
    assert cluster.participant("north").state == "Failed"
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_the_only_invited_participant_does_not_speak_for_the_others():
    cluster = a_cluster(retries=0, quorum={"minimum": 1}, selection={"fraction": 0.1}).in_round(1)
    fail_all(cluster)
    assert cluster.training.status.reason != "GlobalModelLost"
    cluster.advance_time(minutes=1)
    fail_all(cluster.settle())
    assert get_state(cluster) == ("Blocked", "GlobalModelLost")


def test_a_strict_quorum_fails_once_another_participant_must_have_read_the_model():
    cluster = a_cluster(2, retries=0, quorum={"minimum": 2, "onMiss": "Fail"}).in_round(1)
    cluster.mark_ready(cluster.task("south"))
    cluster.fail(cluster.task("north"), reason="BaseUnreadable")
    assert not cluster.settle().training.status.terminal
    while not cluster.training.status.terminal:
        cluster.now = cluster.last_plan.wake_at
        cluster.settle()
    assert get_state(cluster) == ("Failed", "QuorumMissed")


def test_a_passing_outage_is_forgotten_while_a_long_round_trains():
    cluster = a_cluster().in_round(1)
    fail_all(cluster)
    cluster.advance_time(minutes=1)
    for key in cluster.settle().active_tasks():
        cluster.mark_ready(key)
    cluster.now = cluster.settle().last_plan.wake_at
    assert get_state(cluster.settle()) == ("Training", "")


def test_a_lost_final_model_is_no_success():
    cluster = a_cluster(rounds=1, retries=0, evaluation={"by": "Participants"}).in_round(1)
    cluster.succeed_all().succeed_all()
    fail_all(cluster, role=Role.EVALUATE)
    assert get_state(cluster) == ("Blocked", "GlobalModelLost")


@pytest.mark.parametrize("is_fetched", [True, False])
def test_a_fetched_base_model_is_lost_with_the_volume(is_fetched):
    base = {"hub": "org/tiny"} if is_fetched else {"claimName": "base"}
    cluster = a_cluster(model={"base": base}).in_round(1)
    fail_all(cluster, "BaseModelMissing", Failure.DATA)
    assert get_state(cluster) == ("Blocked", "GlobalModelLost" if is_fetched else "QuorumMissed")


@pytest.mark.parametrize(
    ("claim", "reason"), [("exchange", "GlobalModelLost"), ("data", "ClaimMissing")]
)
def test_nobody_is_told_to_create_an_empty_exchange_claim(claim, reason):
    cluster = a_cluster().in_round(2)
    problem = Problem(reason="ClaimMissing", message="create it", missing_claim=claim)
    for key in cluster.active_tasks():
        cluster._replace(key, problem=problem)
    assert get_state(cluster.settle()) == ("Blocked", reason)
    assert ("create it" in cluster.training.status.message) == (claim == "data")


@pytest.mark.parametrize("on_miss", ["Retry", "Fail"])
@pytest.mark.parametrize("north", ["Reported", "Running", "Unschedulable"])
def test_it_can_be_lost_in_the_middle_of_a_round(on_miss, north):
    cluster = a_cluster(retries=0, quorum={"minimum": 2, "onMiss": on_miss}).in_round(2)
    key = cluster.task("north")
    if north == "Unschedulable":
        cluster.fail_to_start(key, north)
    elif north == "Reported":
        cluster.succeed(key)
    else:
        cluster.mark_ready(key)
    for name in ("south", "east"):
        cluster.fail(cluster.task(name), reason="BaseUnreadable")
        cluster.settle()
    assert get_state(cluster) == ("Blocked", "GlobalModelLost")
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_two_faulty_participants_block_nothing_if_the_others_are_a_quorum():
    cluster = a_cluster(4, retries=0).in_round(1)
    cluster.mark_ready(cluster.task("west"))
    for name in ("north", "south"):
        cluster.fail(cluster.task(name), reason="BaseUnreadable")
    assert get_state(cluster.settle()) == ("Training", "")
    assert cluster.participant("north").state == "Failed"


def test_the_evaluation_of_the_lost_model_waits_for_it_too():
    cluster = a_cluster(retries=0, evaluation={"by": "north"}).in_round(2)
    fail_all(cluster, role=Role.EVALUATE)
    fail_all(cluster)
    assert get_state(cluster) == ("Blocked", "GlobalModelLost")
    assert cluster.run_to_end().round(1).status.metrics
