"""Tests the operator's action, reason and counter for each way in which a pod can end, and for each
refused object.
"""

from dataclasses import dataclass, field
from typing import Any

import pytest

from fedoperator.kube import errors
from tests.support.controller.harness import NAME, ControllerHarness, a_training

pytestmark = pytest.mark.apiserver
POLICY, LIMIT = "PodFailurePolicy", "BackoffLimitExceeded"
REACHED = "Job has reached the specified backoff limit"
NORTH = "digits-train-1-north-1"


def by_code(code: int, rule: int) -> str:
    """The message that the Job controller writes for a rule of podFailurePolicy."""
    text = f"Container train for pod t/{NORTH}-0-x failed with exit code {code}"
    return f"{text} matching FailJob rule at index {rule}"


@dataclass(frozen=True)
class End:
    """A way in which a pod can end, with the condition of the pod's Job and the class of the
    failure.
    """

    what: str
    says: tuple[str, str]
    failure: str
    reason: str
    ended: dict[str, Any] | None = None
    pod: dict[str, str] = field(default_factory=dict)
    state: str = "Retrying"


DISRUPTED = f"Pod t/{NORTH}-0-x has condition DisruptionTarget matching FailJob rule at index 0"
ENDS = (
    End("preempted, drained or evicted for its node", (POLICY, DISRUPTED), "Free", "Disrupted"),
    End("full exchange", (POLICY, by_code(74, 2)), "Free", "Exchange"),
    End("a passing failure", (POLICY, by_code(75, 2)), "Counted", "TryAgain"),
    End("broken contract", (POLICY, by_code(64, 1)), "Contract", "Contract", state="Failed"),
    End("bad data", (POLICY, by_code(65, 1)), "Data", "Data", state="Failed"),
    End(
        "out of memory",
        (LIMIT, REACHED),
        "Counted",
        "OOMKilled",
        {"terminated": {"exitCode": 137, "reason": "OOMKilled"}},
    ),
    End(
        "an exit code that is not ours",
        (LIMIT, REACHED),
        "Counted",
        "Error",
        {"terminated": {"exitCode": 3, "reason": "Error"}},
    ),
    End(
        "over a limit of its own",
        (POLICY, by_code(75, 2)),
        "Counted",
        "Evicted",
        {"terminated": {"exitCode": 75, "reason": "Error"}},
        {"reason": "Evicted", "message": 'Usage of EmptyDir volume "w" exceeds the limit "1Gi". '},
    ),
    End(
        "refused by its node",
        (LIMIT, REACHED),
        "Free",
        "PodRejected",
        None,
        {"reason": "OutOfcpu", "message": "Pod was rejected: Node didn't have enough resource"},
    ),
    End(
        "the backstop",
        ("DeadlineExceeded", "Job was active longer than specified deadline"),
        "Free",
        "DeadlineExceeded",
    ),
)


async def in_round_1(harness: ControllerHarness, **changes: Any) -> None:
    await harness.apply(a_training(rounds=1, **changes))
    await harness.settle()
    for _ in range(2):
        await harness.succeed_all()
        await harness.settle()
    assert NORTH in await harness.jobs()


async def north(harness: ControllerHarness) -> dict[str, Any]:
    participants = (await harness.rounds())[1]["status"]["participants"]
    found: dict[str, Any] = next(p for p in participants if p["name"] == "north")
    return found


@pytest.mark.parametrize("end", ENDS, ids=[end.what for end in ENDS])
async def test_each_end_of_a_pod_counts_against_the_right_limit(harness, end):
    await in_round_1(harness)
    if end.ended or end.pod:
        await harness.pod(NORTH, "Failed", end.ended, **end.pod)
    await harness.fail_job(NORTH, *end.says)
    await harness.settle()
    found = await north(harness)
    failures = found.get("failures", 0)
    assert (found["state"], found["failure"], found["reason"], failures) == (
        end.state,
        end.failure,
        end.reason,
        int(end.failure == "Counted"),
    )
    assert (end.reason in {reason for reason, _ in await harness.events()}) is True
    counted = f'fedtrain_participant_attempt_failures{{namespace="{harness.namespace}"'
    series = f'{counted},participant="north",training="digits"}} {failures}.0'
    assert series in harness.telemetry.render().decode()
    harness.advance_time(minutes=1)
    await harness.settle()
    again = "digits-train-1-north-2" in await harness.jobs()
    assert again is (end.state == "Retrying" or (await north(harness))["attempt"] == 2)


async def test_a_pod_on_a_lost_node_is_given_up_and_its_work_done_elsewhere(harness):
    """While the node of a pod does not answer, the pod's Job has no condition, because its
    podReplacementPolicy is Failed."""
    await in_round_1(harness)
    pod = await harness.pod(NORTH, "Running", {"running": {}}, node="gone")
    await harness.mark_ready(NORTH)
    await harness.settle()
    assert (await north(harness))["state"] == "Running"
    # The taint manager deletes the pods of a lost node after five minutes.
    await harness.delete("pods", pod)
    there = await harness.api.request("GET", harness.path("pods", pod))
    assert "deletionTimestamp" in there["metadata"]
    await harness.mark_unready(NORTH)
    harness.advance_time(seconds=90)
    await harness.settle()
    assert (await north(harness))["state"] == "Running"
    harness.advance_time(minutes=2)
    await harness.settle()
    found = await north(harness)
    assert (found["state"], found["reason"]) == ("Retrying", "NodeLost")
    assert "failures" not in found
    assert "its node gone is not responding" in found["message"]
    harness.advance_time(seconds=3)
    await harness.settle()
    assert "digits-train-1-north-2" in await harness.jobs()
    assert NORTH not in await harness.jobs()


async def terminate(harness: ControllerHarness) -> None:
    """Delete the namespace, which stays Terminating, as the test has no namespace controller."""
    path = f"/api/v1/namespaces/{harness.namespace}"
    await harness.api.request("DELETE", path, {"propagationPolicy": "Background"})
    there = await harness.api.request("GET", path)
    assert there["status"]["phase"] == "Terminating"


@pytest.mark.release
async def test_in_a_namespace_that_is_being_deleted_nothing_is_tried_in_vain_for_long(harness):
    await harness.apply(a_training([f"site-{n:03}" for n in range(40)], rounds=1))
    await harness.settle()
    for _ in range(2):
        await harness.succeed_all()
        await harness.settle()
    for name in await harness.jobs():
        if name.startswith("digits-train"):
            await harness.delete("jobs", name)
    await terminate(harness)
    harness.attempted.clear()
    asked = await harness.reconcile()
    posted = sum(n for request, n in harness.attempted.items() if request.startswith("POST"))
    assert posted <= 16, "a look gives up after ten refusals, of eight at once"
    assert asked.wake_at is not None
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "Refused")
    assert "because it is being terminated" in status["message"]
    before = sum(harness.attempted.values())
    for _ in range(60):
        harness.advance_time(seconds=1)
        await harness.reconcile()
    tries = (
        sum(n for request, n in harness.attempted.items() if request.startswith("POST")) - posted
    )
    assert tries <= 40 * 6 + 16, "each of forty is tried again after 2, 4, 8, 16, 32 s"
    assert before < sum(harness.attempted.values())


async def test_a_round_that_cannot_begin_in_such_a_namespace_is_reported(harness):
    await harness.apply(a_training(rounds=1))
    await terminate(harness)
    for _ in range(2):
        with pytest.raises(errors.RequestRejected, match="because it is being terminated"):
            await harness.reconcile()
    status = await harness.status()
    assert (status["phase"], status["reason"]) == ("Blocked", "Refused")
    assert "because it is being terminated" in status["message"]
    blocked = {c["type"]: c["reason"] for c in status["conditions"]}
    assert blocked["Blocked"] == "Refused"
    assert f'reason="Refused",training="{NAME}"' in harness.telemetry.render().decode()
