"""Tests the pods that run a user's strategy: what they can see, and how their failures are read."""

import json

import pytest

from fedoperator.resources import pod_status
from fedoperator.rounds.jobs import resident_pods
from fedoperator.rounds.observed import AttemptKey
from fedtrain.contract import Exit, Message, Role
from tests.support.resources.jobs import rendered, workloads_of
from tests.support.rounds.simulator import a_cluster, a_training

SPEC = {
    "strategy": {"name": "Custom", "class": "mine.Mine", "parameters": {"text": "$(HOME)"}},
    "aggregation": {"image": "mine", "imagePullSecrets": [{"name": "registry"}]},
}


def test_the_users_image_sees_only_its_own_training_and_gets_no_token():
    workloads, seen = workloads_of(a_cluster(**SPEC)), {}
    for role, workload in workloads.items():
        pod = rendered(workload)["spec"]["template"]["spec"]
        claims = {one["name"] for one in pod["volumes"] if "emptyDir" not in one}
        for container in (*pod.get("initContainers", ()), *pod["containers"]):
            if container["image"] == "mine":
                assert pod["automountServiceAccountToken"] is False
                assert pod["imagePullSecrets"] == [{"name": "registry"}]
                mounts = (one for one in container["volumeMounts"] if one["name"] in claims)
                seen[role] = [mount.get("subPath") for mount in mounts]
    assert seen == {Role.PREPARE: [], Role.AGGREGATE: [workloads[Role.AGGREGATE].folder]}


def test_the_check_shares_no_volume_with_the_pod_that_mounts_the_whole_claim():
    pod = rendered(workloads_of(a_cluster(**SPEC))[Role.PREPARE])["spec"]["template"]["spec"]
    check, own = (
        {mount["name"] for mount in pod[kind][0]["volumeMounts"]}
        for kind in ("initContainers", "containers")
    )
    assert not check & own
    document = json.loads(pod["initContainers"][0]["command"][3])
    assert document["parameters"] == {"text": "$$(HOME)"}  # Kubernetes turns $$ into $


def test_the_hub_does_not_aggregate_and_a_new_image_is_checked_again():
    spec = a_training(pods="Resident", **SPEC).spec
    assert not resident_pods.is_dispatched(spec, AttemptKey(Role.AGGREGATE, 1, "", 1))
    fixed = spec.replace(aggregation=spec.aggregation.replace(image="mine:2"))
    prepare = AttemptKey(Role.PREPARE, 0, "", 1)
    assert resident_pods.hash_spec(spec, prepare) != resident_pods.hash_spec(fixed, prepare)


def a_pod(state: dict, phase: str) -> dict:
    waiting = {"name": "prepare", "state": {"waiting": {"reason": "PodInitializing"}}}
    init = {"name": pod_status.STRATEGY_CONTAINER, "image": "mine", "state": state}
    status = {"phase": phase, "initContainerStatuses": [init], "containerStatuses": [waiting]}
    return {"metadata": {"name": "pod"}, "status": status}


def test_a_failed_check_gives_its_reason():
    text = Message(reason="StrategyInvalid", message="no such class").encode().decode()
    pod = a_pod({"terminated": {"exitCode": int(Exit.CONTRACT), "message": text}}, "Failed")
    found = pod_status.read_failure({"reason": "BackoffLimitExceeded"}, [pod], Role.PREPARE)
    assert (found.problem.reason, found.problem.message) == ("StrategyInvalid", "no such class")


@pytest.mark.parametrize("reason", ["ErrImagePull", "InvalidImageName"])
def test_an_image_that_cannot_be_pulled_is_named(reason):
    problem = pod_status.explain_pending([a_pod({"waiting": {"reason": reason}}, "Pending")], [])
    assert (problem.reason, "'mine'" in problem.message) == ("ImagePullFailed", True)
