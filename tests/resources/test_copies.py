"""The pods of a training whose hub serves the exchange volume."""

import json
from dataclasses import replace

import pytest

from fedoperator.api.pod_defaults import BUILT_IN
from fedoperator.resources import claims, jobs, pod_status, shared_objects
from fedoperator.rounds.jobs import admission
from fedtrain import contract
from fedtrain.contract import Role
from tests.support.resources.network_policies import Pod, may_connect
from tests.support.rounds.resident_simulator import ResidentCluster
from tests.support.rounds.simulator import a_training

SERVED = {"size": "30Gi", "access": "Served"}
MEMBERS = [
    {"name": "north", "data": {"claimName": "north"}, "scratch": {"claimName": "north-scratch"}},
    {"name": "south"},
]
BASE = {"base": {"claimName": "base", "path": "llama"}}


def play(participants=MEMBERS, exchange=SERVED, **spec):
    """The first workload of each role and participant, in a whole training."""
    training = a_training(participants, exchange=exchange, rounds=1, **spec)
    cluster = ResidentCluster(training=admission.pin_defaults(training, BUILT_IN)).in_round(1)
    return {(key.role, key.participant): one for key, one in reversed(cluster.workloads.items())}


def build_pod(workload, **known):
    return jobs.build_job(replace(workload, claims=known), "ctl")["spec"]["template"]["spec"]


def read_env(pod):
    return {one["name"]: one.get("value") or one for one in pod["containers"][0]["env"]}


def find_copy(pod):
    return next((one for one in pod["volumes"] if one["name"] == "copy"), None)


def a_claim(size, mode="ReadWriteOnce", **spec):
    return {"spec": {"accessModes": [mode], "resources": {"requests": {"storage": size}}, **spec}}


@pytest.mark.promise
@pytest.mark.parametrize("pods", ["PerRound", "Resident"])
def test_a_member_has_only_its_own_claims_and_its_own_key(pods):
    workloads = play(pods=pods, model={"base": {"hub": "org/llama"}})
    objects = shared_objects.build_shared_objects(workloads[Role.PREPARE, ""], "fedtrain")
    secrets = {one["metadata"]["name"]: one["stringData"] for one in objects if "stringData" in one}
    assert len({json.dumps(data) for data in secrets.values()}) == 2
    for name, mounted in (("north", ["north", "north-scratch"]), ("south", [])):
        pod = build_pod(workloads[Role.TRAIN, name])
        assert claims.list_mounted(pod) == mounted
        (secret,) = (one for one in secrets if one in json.dumps(pod))
        assert secret.endswith(f".{name}")
        assert read_env(pod)[contract.COPY_BASE_ENV] == "1"
    assert "north-scratch" not in claims.list_mounted(build_pod(workloads[Role.INIT, "north"]))


def test_members_reach_the_file_server_and_the_claim_is_a_disk():
    workloads = play()
    objects = shared_objects.build_shared_objects(workloads[Role.PREPARE, ""], "fedtrain")
    policies = [one for one in objects if one["kind"] == "NetworkPolicy"]
    hub, north = (
        Pod("default", jobs.build_job(workloads[key], "")["spec"]["template"]["metadata"]["labels"])
        for key in ((Role.PREPARE, ""), (Role.TRAIN, "north"))
    )
    assert may_connect(policies, north, hub, contract.FILES_PORT)
    assert not may_connect(policies, Pod("default", {}), hub, contract.FILES_PORT)
    assert objects[-1]["spec"]["accessModes"] == ["ReadWriteOnce"]


def test_a_copy_without_scratch_has_room_for_the_claim_of_its_base_model():
    workloads = play(model=BASE, exchange={"claimName": "exchange", "access": "Served"})
    assert find_copy(build_pod(workloads[Role.TRAIN, "north"])) is None

    def find(exchange, base, **spec):
        known = {"exchange": a_claim(exchange, **spec), "base": a_claim(base)}
        return find_copy(build_pod(workloads[Role.TRAIN, "south"], **known))

    disk = find("1Gi", "20Gi", storageClassName="fast")["ephemeral"]["volumeClaimTemplate"]["spec"]
    assert disk == a_claim(22 * 2**30 + 5632, storageClassName="fast")["spec"]
    assert "emptyDir" in find("1Gi", "500Mi", storageClassName="fast")
    assert "emptyDir" in find("1Gi", "20Gi", storageClassName="")  # nothing would provide a disk


@pytest.mark.parametrize(
    ("mode", "south", "is_served"),
    [
        ("ReadWriteOnce", {}, True),
        ("ReadWriteMany", {}, False),
        ("ReadWriteOnce", {"data": {"claimName": "base", "subPath": "south"}}, False),
    ],
    ids=["a-disk", "a-share", "with-data"],
)
def test_the_hub_serves_a_base_claim_only_if_that_would_tie_members_together(
    mode, south, is_served
):
    workloads, claim = play([MEMBERS[0], MEMBERS[1] | south], model=BASE), a_claim("1Gi", mode)
    hub = build_pod(workloads[Role.PREPARE, ""], base=claim)
    north = build_pod(workloads[Role.TRAIN, "north"], base=claim)
    assert ("base" in claims.list_mounted(hub)) == is_served
    assert ("base" in claims.list_mounted(north)) != is_served
    assert (read_env(north)[contract.COPY_BASE_ENV] == "1") == is_served


def test_a_pod_that_is_still_copying_is_not_taken_for_an_unhealthy_one():
    container = {"name": "train", "state": {"running": {"startedAt": "now"}}, "started": False}
    pod = {"metadata": {"name": "p"}, "status": {"containerStatuses": [container]}}
    event = {"type": "Warning", "reason": "Unhealthy", "message": "Startup probe failed"}
    assert pod_status.explain_pending([pod], [event], Role.TRAIN).reason == "CopyingFiles"
