"""Kills pods on the real cluster; the training's models keep the same bytes as without kills."""

import time

import pytest

from devcluster import stack
from tests.support.e2e import (
    NAMESPACE,
    a_federation,
    kill,
    reaches,
    record_of,
    running_pod,
)

pytestmark = [pytest.mark.release, pytest.mark.cluster]

SLOW = {"name": "SECONDS", "value": "4"}
LARGE = {"name": "SIZE", "value": "20000000"}


def a_large_federation(name: str, image: str) -> dict:
    federation = a_federation(name, image, retries=1, rounds=1)
    federation["spec"]["trainer"]["env"] = [SLOW, LARGE]
    return federation


@pytest.fixture(scope="module")
def calm(installed: str) -> None:
    """Start the training `calm`, whose pods are not killed; the first test's training runs beside
    it.
    """
    stack.apply(a_large_federation("calm", installed))


def undisturbed() -> dict[int, str]:
    """The digest of each round's global model of the training `calm`, once it has succeeded."""
    reaches("calm", "Succeeded")
    return digests("calm")


def digests(name: str) -> dict[int, str]:
    return {n: record_of(name, n)["status"]["globalModel"]["digest"] for n in range(2)}


def test_the_operators_pod_killed_while_a_round_trains(installed, calm):
    expected = undisturbed()
    stack.apply(a_large_federation("no-operator", installed))
    running_pod("no-operator", "fedtrain.dev/role=train")
    operator = stack.get("pods", "-n", NAMESPACE, "-l", "app.kubernetes.io/name=fedtrain")["items"]
    kill(operator[0]["metadata"]["name"])
    reaches("no-operator", "Succeeded")
    assert digests("no-operator") == expected


def test_a_participants_pod_killed_mid_training(installed, calm):
    stack.apply(a_large_federation("no-pod", installed))
    kill(running_pod("no-pod", "fedtrain.dev/role=train", "fedtrain.dev/participant=south"))
    reaches("no-pod", "Succeeded")
    south = next(
        p for p in record_of("no-pod", 1)["status"]["participants"] if p["name"] == "south"
    )
    assert (south["state"], south["attempt"]) == ("Accepted", 2)
    assert digests("no-pod") == undisturbed()


def test_the_aggregators_pod_killed_mid_sum(installed, calm):
    federation = a_large_federation("no-sum", installed)
    # With a whole core, the aggregator can end before the kubelet has reported it as running.
    federation["spec"]["aggregation"] = {"resources": {"limits": {"cpu": "100m"}}}
    stack.apply(federation)
    kill(running_pod("no-sum", "fedtrain.dev/role=aggregate"))
    reaches("no-sum", "Succeeded")
    first = record_of("no-sum", 1)["status"]
    assert first["aggregation"]["attempt"] == 2
    assert {p.get("failures", 0) for p in first["participants"]} == {0}
    assert digests("no-sum") == undisturbed()


def test_suspend_takes_the_pods_away_and_resume_continues(installed, calm):
    stack.apply(a_large_federation("pause", installed))
    running_pod("pause", "fedtrain.dev/role=train")
    patch = '{"spec":{"suspend":%s}}'
    change = ("patch", "federatedtraining", "pause", "-n", NAMESPACE, "--type=merge", "-p")
    stack.kubectl(*change, patch % "true")
    reaches("pause", "Suspended")
    deadline = time.monotonic() + 60
    jobs = ("jobs", "-n", NAMESPACE, "-l", "fedtrain.dev/training=pause,fedtrain.dev/role=train")
    while stack.get(*jobs)["items"]:
        assert time.monotonic() < deadline, (
            "unfinished Jobs stay although the training is suspended"
        )
        time.sleep(0.5)
    stack.kubectl(*change, patch % "false")
    reaches("pause", "Succeeded")
    assert {p.get("failures", 0) for p in record_of("pause", 1)["status"]["participants"]} == {0}
    assert digests("pause") == undisturbed()


def test_deleting_a_training_deletes_its_objects_and_keeps_its_model(installed, calm):
    model = reaches("calm", "Succeeded")["globalModel"]["path"]
    stack.kubectl("delete", "federatedtraining", "calm", "-n", NAMESPACE)
    deadline = time.monotonic() + 60
    while stack.get("jobs", "-n", NAMESPACE, "-l", "fedtrain.dev/training=calm")["items"]:
        assert time.monotonic() < deadline, "Jobs outlive their training"
        time.sleep(0.5)
    claim = stack.get("persistentvolumeclaim", "calm-exchange", "-n", NAMESPACE)
    volume = stack.get("persistentvolume", claim["spec"]["volumeName"])
    assert claim["status"]["phase"] == "Bound"
    assert model.startswith("calm-")
    assert volume["status"]["phase"] == "Bound"
