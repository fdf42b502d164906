"""Who gets the Secret, the network and the files of a base model from the hub."""

from dataclasses import replace

import pytest

from fedoperator.protocol.offers import Offer
from fedoperator.resources import shared_objects
from fedoperator.rounds.workloads import Workload
from fedtrain import contract
from fedtrain.contract import Role
from tests.support.resources.network_policies import Pod, may_connect
from tests.support.resources.pod_security import offences
from tests.support.resources.rendering import job_of, pod_of
from tests.support.rounds.simulator import a_cluster

MODEL = {"base": {"hub": "org/tiny", "secretName": "hub"}}


def play(**changes) -> list[Workload]:
    cluster = a_cluster(2, rounds=1, model=MODEL, evaluation={"by": "north"}, **changes)
    return list(cluster.run_to_end().workloads.values())


def container(workload: Workload) -> dict:
    return pod_of(job_of(workload))["spec"]["containers"][0]


def reach(made: list[Workload], address: str, port: int) -> set[Role]:
    """The roles whose pods the training's NetworkPolicies let connect to an address."""
    shared = [
        one
        for workload in made
        for one in shared_objects.build_shared_objects(workload, "fedtrain")
    ]
    policies = [one for one in shared if one["kind"] == "NetworkPolicy"]
    pods = {w.key.role: Pod("default", pod_of(job_of(w))["metadata"]["labels"]) for w in made}
    target = Pod("", None, address)
    return {role for role, pod in pods.items() if may_connect(policies, pod, target, port)}


def test_only_the_fetch_gets_the_secret_and_only_its_known_keys():
    for workload in play():
        pod = pod_of(job_of(workload))
        sources = [one.get("valueFrom", {}) for one in container(workload)["env"]]
        keys = [source["secretKeyRef"]["key"] for source in sources if "secretKeyRef" in source]
        assert keys == (list(contract.FETCH_KEYS) if workload.key.role is Role.FETCH else [])
        assert "envFrom" not in container(workload)
        secrets = [volume["secret"] for volume in pod["spec"]["volumes"] if "secret" in volume]
        assert [item["key"] for one in secrets for item in one["items"]] == (
            ["ca.crt"] if keys else []
        )
        assert list(offences(pod)) == []


def test_the_fetch_sees_only_the_base_folder_and_scripts_mount_it_read_only():
    people = [{"name": "north"}, {"name": "south", "base": {"claimName": "own", "path": "tiny"}}]
    cluster = a_cluster(people, rounds=1, model=MODEL).run_to_end()
    made = {(i.role, i.participant): container(w) for i, w in cluster.workloads.items()}
    mounts = {who: {m["mountPath"]: m for m in c["volumeMounts"]} for who, c in made.items()}
    base = {"name": "exchange", "mountPath": "/fedtrain/base", "subPath": "digits-1a2b3c4d/base"}
    assert [m for m in mounts[Role.FETCH, ""].values() if m["name"] not in ("tmp", "ca")] == [base]
    for role in (Role.INIT, Role.TRAIN):
        fetched = {**base, "subPath": "digits-1a2b3c4d/base/hub", "readOnly": True}
        assert mounts[role, "north"]["/fedtrain/base"] == fetched
    assert mounts[Role.TRAIN, "south"]["/fedtrain/base"]["name"] == "base"
    for name, folder in (("north", "/fedtrain/base"), ("south", "/fedtrain/base/tiny")):
        env = {one["name"]: one.get("value") for one in made[Role.TRAIN, name]["env"]}
        assert (env[contract.BASE_ENV], env[contract.BASE_NAME_ENV]) == (folder, "org/tiny")
        assert env[contract.BASE_REVISION_ENV] == cluster.training.status.base.commit


def test_launchers_of_earlier_versions_are_kept_from_hiding_later_files():
    workload = next(one for one in play() if one.key.role is Role.TRAIN)
    status = workload.training.status
    status = status.replace(base=status.base.replace(has_later_files=True))
    workload = replace(workload, training=workload.training.model_copy(update={"status": status}))
    env = {one["name"]: one.get("value") for one in container(workload)["env"]}
    assert (env[contract.BASE_HUB_ENV], env.get(contract.BASE_NAME_ENV)) == ("org/tiny", None)


def test_a_site_that_joins_after_later_files_were_fetched_is_asked_for_its_own_copy():
    workload = next(one for one in play() if one.key.role is Role.TRAIN)
    status = workload.training.status
    status = status.replace(base=status.base.replace(has_later_files=True))
    workload = replace(workload, training=workload.training.model_copy(update={"status": status}))
    offer = Offer.from_workload(workload)
    assert (offer.base, offer.needs_copy, offer.task.base) == (None, True, status.base.digest)


@pytest.mark.parametrize(("site", "chosen"), [({}, "current"), ({"site": "north"}, None)])
def test_a_training_with_sites_fetches_only_what_every_agent_accepts(site, chosen):
    people, exchange = [{"name": "north", **site}], {"claimName": "fedtrain-sites"}
    cluster = a_cluster(people, model=MODEL, exchange=exchange).settle().succeed_all()
    (identity,) = cluster.active_tasks(Role.FETCH)
    env = {one["name"]: one.get("value") for one in container(cluster.workloads[identity])["env"]}
    assert env.get(contract.BASE_LIST_ENV) == chosen


@pytest.mark.parametrize("address", ["203.0.113.7", "2001:db8::7", "64:ff9b::203.0.113.7"])
def test_only_the_fetch_may_leave_the_cluster_and_only_by_https(address):
    made = play()
    assert (reach(made, address, 443), reach(made, address, 22)) == ({Role.FETCH}, set())


def test_the_rules_allow_no_private_address_by_default():
    made = play()
    for address in (
        "10.1.2.3",
        "172.20.0.1",
        "192.168.1.1",
        "100.70.0.1",
        "169.254.1.1",
        "fd00::1",
        "64:ff9b::10.1.2.3",
        "64:ff9b::169.254.1.1",
    ):
        assert reach(made, address, 443) == set(), address


def test_fetch_egress_replaces_the_default_and_is_not_for_participants():
    made = play(network={"fetchEgress": [{"cidr": "10.1.2.3/32", "ports": [3128]}]})
    assert reach(made, "10.1.2.3", 3128) == {Role.FETCH}
    assert reach(made, "10.1.2.3", 443) == reach(made, "203.0.113.7", 443) == set()
