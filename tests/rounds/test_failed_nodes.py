"""Tests which nodes a training avoids, and when a node that rejects pods blocks it."""

import pytest

from fedoperator.api.status import MAX_FAILED_NODES
from fedoperator.rounds.observed import Failure
from tests.support.rounds.simulator import a_cluster


def fail_and_retry(cluster, node, failure=Failure.COUNTED, reason="ScriptFailed"):
    cluster.fail(cluster.task("north"), failure, reason, node=node)
    cluster.settle().advance_time(minutes=5)
    return cluster.settle().training.status


def test_the_retry_and_everybodys_later_rounds_know_the_node():
    cluster = a_cluster(2, rounds=4).in_round(1)
    fail_and_retry(cluster, "a")
    assert cluster.workloads[cluster.task("north")].avoided_nodes == ["a"]
    assert cluster.task("south").attempt == 1
    cluster.in_round(4)
    assert cluster.workloads[cluster.task("south")].avoided_nodes == ["a"]


@pytest.mark.parametrize(
    ("failure", "reason", "expected"),
    [
        (Failure.COUNTED, "GPUsMissing", ["a"]),
        (Failure.FREE, "PodRejected", ["a"]),
        (Failure.COUNTED, "PeersLost", None),
        (Failure.FREE, "Disrupted", None),
        (Failure.FREE, "ExchangeFull", None),
        (Failure.CONTRACT, "NoSubmit", None),
    ],
)
def test_only_a_failure_that_a_node_may_cause_counts_against_it(failure, reason, expected):
    assert fail_and_retry(a_cluster().in_round(1), "a", failure, reason).failed_nodes == expected


def test_the_latest_nodes_are_kept_in_the_order_of_their_last_failures():
    cluster = a_cluster(2).in_round(1)
    names = [f"node-{n}" for n in range(MAX_FAILED_NODES + 1)]
    for name in [*names, names[2]]:
        status = fail_and_retry(cluster, name, Failure.FREE, "PodRejected")
    assert status.failed_nodes == [names[1], *names[3:], names[2]]


def test_pods_that_are_rejected_again_and_again_block_the_training_until_one_runs():
    cluster = a_cluster(2, retries=0, quorum={"minimum": 2, "deadline": "1h"}).in_round(1)
    cluster.succeed(cluster.task("south"))
    seen = [fail_and_retry(cluster, "a", Failure.FREE, "PodRejected") for _ in range(15)]
    assert [one.phase for one in seen[:2]] == ["Training", "Training"]
    assert {(one.phase, one.reason) for one in seen[2:]} == {("Blocked", "NodeRejectsPods")}
    cluster.mark_ready(cluster.task("north"))
    assert cluster.settle().training.status.phase == "Training"
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_one_rejection_after_other_interruptions_blocks_nothing():
    cluster = a_cluster(2).in_round(1)
    for reason in ("Disrupted", "Disrupted", "PodRejected"):
        assert fail_and_retry(cluster, "a", Failure.FREE, reason).phase == "Training"
