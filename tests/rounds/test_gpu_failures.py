"""The task `init` releases its GPUs after three attempts in which they could not communicate."""

from dataclasses import replace

from fedoperator.rounds.decide import decide
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_cluster


def fail_init(cluster, *reasons):
    for reason in reasons:
        (key,) = cluster.active_tasks(Role.INIT)
        cluster.fail(key, reason=reason)
        cluster.settle().advance_time(minutes=6)
        cluster.settle()
    return cluster


def at_init():
    return a_cluster().settle().succeed_all()


def test_the_third_failure_blocks_until_the_training_is_suspended_and_resumed():
    cluster = fail_init(at_init(), *["NCCLFailed"] * 3)
    status = cluster.training.status
    assert (status.phase, status.reason, cluster.active_tasks()) == ("Blocked", "NCCLFailed", [])
    assert "suspend" in status.message
    assert cluster.last_plan.wake_at is None
    cluster.edit_spec(suspend=True).settle().edit_spec(suspend=False).settle()
    assert fail_init(cluster, *["NCCLFailed"] * 2).active_tasks(Role.INIT)
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_other_failures_do_not_count():
    reasons = ["ScriptFailed"] * 3 + ["NCCLFailed"] * 2 + ["ScriptFailed", "NCCLFailed"]
    assert fail_init(at_init(), *reasons).active_tasks(Role.INIT)


def test_a_new_run_tries_once_more():
    cluster = fail_init(at_init(), *["NCCLFailed"] * 3)
    observed = replace(cluster.observed(), watching_since=cluster.now)
    plan = decide(cluster.training, [cluster.round()], observed, cluster.now)
    assert [workload.key.attempt for workload in plan.create] == [4]


def test_a_participant_still_follows_retries_and_the_quorum():
    cluster = a_cluster(retries=4).in_round(1)
    for _ in range(5):
        cluster.fail(cluster.task("north"), reason="NCCLFailed")
        cluster.settle().advance_time(minutes=6)
        cluster.settle()
    assert cluster.participant("north").state == "Failed"
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_lost_peers_in_between_do_not_start_the_count_again():
    cluster = fail_init(at_init(), "NCCLFailed", "PeersLost", "NCCLFailed")
    assert not cluster.active_tasks()
