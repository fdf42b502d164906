"""Trains through a real Kueue, whose quota has room for one of four participants."""

import contextlib
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from devcluster import binaries, kueue, prometheus, stack
from devcluster.layout import Layout
from devcluster.report import DevclusterError
from tests.support.e2e import (
    NAMESPACE,
    a_federation,
    find_metrics,
    own_cluster,
    pods,
    reaches,
    record_of,
    running_pod,
    status_of,
    wait_until,
)

pytestmark = [pytest.mark.cluster, pytest.mark.release]

QUEUE_LABEL, PRIORITY_LABEL = "kueue.x-k8s.io/queue-name", "kueue.x-k8s.io/priority-class"
PARTICIPANTS = ("alpha", "bravo", "charlie", "delta")


def apply(kind: str, name: str, **fields: Any) -> None:
    metadata = {"name": name} | ({"namespace": NAMESPACE} if kind == "LocalQueue" else {})
    stack.apply(
        {"apiVersion": "kueue.x-k8s.io/v1beta2", "kind": kind, "metadata": metadata, **fields}
    )


@pytest.fixture(scope="module")
def image() -> Iterator[str]:
    """The trainers' image, in a cluster whose queue `team` has 1.5 GiB."""
    binaries.built("kueue")  # first, so that no cluster idles while it compiles
    with own_cluster(Layout()) as created, kueue.running():
        quota = [{"name": "cpu", "nominalQuota": 2}, {"name": "memory", "nominalQuota": "1536Mi"}]
        group = {
            "coveredResources": ["cpu", "memory"],
            "flavors": [{"name": "usual", "resources": quota}],
        }
        apply("ResourceFlavor", "usual")
        apply("ClusterQueue", "all", spec={"namespaceSelector": {}, "resourceGroups": [group]})
        apply("LocalQueue", "team", spec={"clusterQueue": "all"})
        apply("WorkloadPriorityClass", "urgent", value=1000)
        yield created.image


def start(name: str, image: str, labels: dict | None = None, memory="1Gi", **changes: Any) -> None:
    spec = {"rounds": 4, "participants": [{"name": one} for one in PARTICIPANTS]}
    # A participant takes about five seconds, so the last one waits for longer than the deadline.
    spec["quorum"] = {"minimum": 1, "deadline": "10s"}
    training = a_federation(name, image, **spec | changes)
    training["metadata"]["labels"] = labels or {}
    seconds = {"name": "SECONDS", "value": "2"}
    training["spec"]["trainer"] |= {"resources": {"requests": {"memory": memory}}, "env": [seconds]}
    stack.apply(training)


def list_events(name: str) -> list[dict]:
    selector = f"involvedObject.kind=FederatedTraining,involvedObject.name={name}"
    return stack.get("events", "-n", NAMESPACE, f"--field-selector={selector}")["items"]


@pytest.fixture
def assert_loses_nothing(image: str, tmp_path: Path) -> Iterator[Any]:
    """Waits for a training, and checks its updates, its events and Prometheus's alerts."""
    rules = stack.CHART / "alerts" / "rules.yaml"
    with prometheus.prometheus(find_metrics(), rules=[rules]) as server:
        began = time.monotonic()

        def check(name: str) -> None:
            status = reaches(name, "Succeeded")
            accepted = [record_of(name, number)["status"]["accepted"] for number in (1, 2, 3, 4)]
            print(f"{name}: {status['message']}; accepted {accepted}")
            assert accepted == ["4/4"] * 4
            assert not [event for event in list_events(name) if event["type"] == "Warning"]
            seconds = time.monotonic() - began
            assert server.over(
                f'fedtrain_training_reason{{training="{name}",reason="Queued"}}', seconds
            )
            # Not even a pending alert, which would fire if the waits were longer.
            assert not server.over(f'ALERTS{{training="{name}"}}', seconds)

        yield check


def test_a_deadline_drops_nobody_who_waits_in_the_queue(image, assert_loses_nothing):
    start("named", image, {QUEUE_LABEL: "other"}, scheduling={"queueName": "team"})
    assert_loses_nothing("named")


def test_the_labels_alone_queue_the_jobs_and_no_pod_has_them(image, assert_loses_nothing):
    start("labeled", image, {QUEUE_LABEL: "team", PRIORITY_LABEL: "urgent"})
    assert_loses_nothing("labeled")
    workloads = stack.get("workloads", "-n", NAMESPACE)["items"]
    own = [one["spec"] for one in workloads if one["metadata"]["name"].startswith("job-labeled-")]
    assert {(one["queueName"], one["priority"]) for one in own} == {("team", 1000)}
    for pod in pods("labeled"):
        assert not {QUEUE_LABEL, PRIORITY_LABEL} & pod["metadata"]["labels"].keys()


def test_resident_pods_give_way_under_a_default_queue(image, assert_loses_nothing):
    apply("LocalQueue", "default", spec={"clusterQueue": "all"})
    try:
        stack.kubectl("wait", "localqueue/default", "-n", NAMESPACE, "--for=condition=Active")
        start("resident", image, pods="Resident")
        assert_loses_nothing("resident")
    finally:
        stack.kubectl("delete", "localqueue", "default", "-n", NAMESPACE)
    assert status_of("resident")["pods"] == "PerRound"
    assert "ResidentPodsDisabled" in {event["reason"] for event in list_events("resident")}


def test_only_what_kueue_cannot_admit_blocks_and_any_other_wait_quotes_it(image):
    one = {"rounds": 1, "participants": [{"name": "alpha"}]}
    start("misspelled", image, {QUEUE_LABEL: "taem"}, **one)
    start("unranked", image, {QUEUE_LABEL: "team", PRIORITY_LABEL: "missing"}, **one)
    start("large", image, {QUEUE_LABEL: "team"}, memory="8Gi", **one)
    for name, cause in (
        ("misspelled", "LocalQueue taem doesn't exist"),
        ("unranked", "priority class"),
    ):
        status = reaches(name, "Blocked")
        print(f"{name}: {status['reason']}: {status['message']}")
        assert status["reason"] == "Inadmissible"
        assert cause in status["message"]
    wait_until("Kueue is quoted", lambda: "maximum capacity" in status_of("large")["message"])
    status = status_of("large")
    print(f"large: {status['reason']}: {status['message']}")
    assert (status["phase"], status["reason"]) == ("Initialising", "Queued")

    apply("LocalQueue", "taem", spec={"clusterQueue": "all"})
    reaches("misspelled", "Succeeded")
    stack.kubectl("delete", "fedt", "large", "unranked", "-n", NAMESPACE)


def test_an_eviction_leaves_the_job_as_the_simulation_does_and_costs_no_retry(image):
    """tests/controller/test_kueue.py simulates what this sees."""
    training = a_federation("evicted", image, rounds=1, retries=0, quorum={"deadline": "5m"})
    training["spec"] |= {"participants": [{"name": "north"}], "scheduling": {"queueName": "team"}}
    training["spec"]["trainer"]["env"] = [{"name": "SECONDS", "value": "15"}]
    stack.apply(training)
    running_pod("evicted", "fedtrain.dev/role=train")

    def read_job() -> dict:
        return stack.get("job", "evicted-train-1-north-1", "-n", NAMESPACE)

    def set_active(active: bool) -> None:
        selector = f"kueue.x-k8s.io/job-uid={read_job()['metadata']['uid']}"
        (name,) = stack.kubectl(
            "get", "workloads", "-n", NAMESPACE, "-l", selector, "-oname"
        ).split()
        patch = json.dumps({"spec": {"active": active}})
        stack.kubectl("patch", name, "-n", NAMESPACE, "--type=merge", "-p", patch)

    assert "startTime" in read_job()["status"]
    set_active(False)
    assert reaches("evicted", "Blocked")["reason"] == "JobSuspended"
    assert read_job()["spec"]["suspend"]
    assert "startTime" not in read_job()["status"], yaml.safe_dump(read_job()["status"])
    set_active(True)
    reaches("evicted", "Succeeded")
    (north,) = record_of("evicted", 1)["status"]["participants"]
    assert (north["state"], north["attempt"], north.get("failures", 0)) == ("Accepted", 1, 0)


def test_a_served_training_survives_the_eviction_of_its_hub(image):
    queued = {"rounds": 2, "quorum": {"minimum": 4}, "retries": 0}
    start(
        "served",
        image,
        {QUEUE_LABEL: "team"},
        exchange={"size": "1Gi", "access": "Served"},
        **queued,
    )
    running_pod("served", "fedtrain.dev/role=train", seconds=300)
    workloads = stack.get("workloads", "-n", NAMESPACE)["items"]
    (hub,) = (one for one in workloads if one["metadata"]["name"].startswith("job-served-prepare"))
    first = running_pod("served", "fedtrain.dev/role=prepare")
    patch = ("patch", "workload", hub["metadata"]["name"], "-n", NAMESPACE, "--type=merge")
    stack.kubectl(*patch, '-p={"spec":{"active":false}}')
    wait_until("the eviction", lambda: first not in {p["metadata"]["name"] for p in pods("served")})
    with contextlib.suppress(DevclusterError):  # the operator may have replaced the whole Job
        stack.kubectl(*patch, '-p={"spec":{"active":true}}')
    reaches("served", "Succeeded")
    for number in (1, 2):
        tasks = record_of("served", number)["status"]["participants"]
        assert [(one["state"], one["attempt"]) for one in tasks] == [("Accepted", 1)] * 4
