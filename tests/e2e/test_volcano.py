"""Trains under a real Volcano, on a node that claims to have eight GPUs."""

import json
from collections.abc import Iterator

import pytest

from devcluster import binaries, stack, volcano
from devcluster.layout import Layout
from tests.support.e2e import (
    NAMESPACE,
    a_federation,
    a_script,
    own_cluster,
    pods,
    reaches,
    record_of,
    wait_until,
)

pytestmark = [pytest.mark.cluster, pytest.mark.release]

QUEUE = "scheduling.volcano.sh/queue-name"

# The second node of a gang only waits, as it would in a collective if the first one crashes.
SECOND_NODE = """
import os, socket, time
is_first_attempt = socket.gethostname().startswith("gang-train-1-north-1")
if os.environ.get("JOB_COMPLETION_INDEX", "0") != "0":
    time.sleep(600 if is_first_attempt else 0)
    raise SystemExit
os.environ["PET_NNODES"] = "1"
"""
CRASH = "if is_first_attempt: raise RuntimeError('CUDA error: an illegal memory access')"


@pytest.fixture(scope="module")
def image() -> Iterator[str]:
    binaries.build_all(volcano.PROGRAMS)  # first, so that no cluster idles while they compile
    with own_cluster(Layout()) as created, volcano.running():
        gpus = json.dumps({"status": {"capacity": {"nvidia.com/gpu": "8"}}})
        stack.kubectl("patch", "node", created.nodes[0], "--subresource=status", "-p", gpus)
        allowed = [f"trainingPods.allowed.annotations[0]={QUEUE}"]
        stack.install(stack.load_controller(), namespace=NAMESPACE, values=allowed)
        queue = {"metadata": {"name": "team"}, "spec": {"weight": 1, "parent": "root"}}
        stack.apply({"apiVersion": "scheduling.volcano.sh/v1beta1", "kind": "Queue", **queue})
        yield created.image


def list_groups() -> list[dict]:
    return stack.get("podgroups.scheduling.volcano.sh", "-n", NAMESPACE)["items"]


def test_a_gang_that_crashes_is_retried_and_then_leaves_all_gpus_to_others(image):
    training = a_federation("gang", image, rounds=1, quorum={}, participants=[{"name": "north"}])
    training["spec"]["scheduling"] = {"gang": True}
    training["spec"]["trainer"] |= {
        "command": ["python", "-c", SECOND_NODE + a_script(CRASH)],
        "nodes": 2,
        "resources": {"limits": {"nvidia.com/gpu": 4}},
        "schedulerName": "volcano",
        "podAnnotations": {QUEUE: "team"},
    }
    stack.apply(training)
    wait_until("Volcano has a group", list_groups)
    assert {group["spec"]["queue"] for group in list_groups()} == {"team"}
    print(reaches("gang", "Succeeded", seconds=240)["message"])
    (north,) = record_of("gang", 1)["status"]["participants"]
    assert (north["state"], north["attempt"]) == ("Accepted", 2)
    assert "Failed" in {pod["status"]["phase"] for pod in pods("gang")}, "its log stays"

    container = {"name": "other", "image": image, "command": ["python", "-c", "pass"]}
    container["resources"] = {"limits": {"nvidia.com/gpu": 8}}
    pod = {"schedulerName": "volcano", "restartPolicy": "Never", "containers": [container]}
    metadata = {"name": "other-team", "namespace": "default"}
    spec = {"template": {"spec": pod}}
    stack.apply({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec})
    wait_until(
        "another team's Job has had all GPUs",
        lambda: stack.get("job", "other-team", "-n", "default")["status"].get("succeeded"),
        seconds=120,
    )
    assert not list_groups()
