"""A queue evicts a participant from the real cluster, as Kueue does: by suspending its Job."""

import json

import pytest

from devcluster import stack
from tests.support.e2e import (
    NAMESPACE,
    a_federation,
    pods,
    reaches,
    record_of,
    running_pod,
    status_of,
    wait_until,
)
from tests.support.tiers import for_release

pytestmark = [pytest.mark.cluster, for_release]

EVICTIONS = 10


def suspend(job: str, suspended: bool) -> None:
    patch = json.dumps({"spec": {"suspend": suspended}})
    stack.kubectl("patch", "job", job, "-n", NAMESPACE, "--type=merge", "-p", patch)


def admit_waiting(name: str) -> None:
    """Admit every suspended Job of the training, except participants' Jobs, as a queue does."""
    for job in stack.get("jobs", "-n", NAMESPACE, "-l", f"fedtrain.dev/training={name}")["items"]:
        if job["spec"].get("suspend") and job["metadata"]["labels"]["fedtrain.dev/role"] != "train":
            suspend(job["metadata"]["name"], False)


def test_an_eviction_is_no_failure_however_often_it_comes(installed: str) -> None:
    federation = a_federation("evicted", installed, rounds=1, retries=0)
    federation["spec"] |= {
        "participants": [{"name": "north"}],
        "quorum": {"minimum": 1},
        "scheduling": {"queueName": "team-a"},
    }
    federation["spec"]["trainer"]["env"] = [{"name": "SECONDS", "value": "8"}]
    stack.apply(federation)
    train = ("fedtrain.dev/role=train",)
    selector = ",".join(("fedtrain.dev/training=evicted", *train))

    def waiting() -> list[dict]:
        admit_waiting("evicted")
        return stack.get("jobs", "-n", NAMESPACE, "-l", selector)["items"]

    (job,) = wait_until("the participant's Job waits in the queue", waiting)
    name = job["metadata"]["name"]
    for _ in range(EVICTIONS):
        suspend(name, False)
        running_pod("evicted", *train)
        suspend(name, True)
        wait_until("the pod is gone", lambda: not pods("evicted", *train))
    suspend(name, False)

    def over() -> bool:
        admit_waiting("evicted")
        return status_of("evicted")["phase"] in ("Succeeded", "Failed")

    wait_until("the training is over", over)
    reaches("evicted", "Succeeded")
    (north,) = record_of("evicted", 1)["status"]["participants"]
    assert (north["state"], north["attempt"], north.get("failures", 0)) == ("Accepted", 1, 0)
