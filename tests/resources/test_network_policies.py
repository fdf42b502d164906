"""Tests the connections that the NetworkPolicies of a training allow to its pods."""

import pytest

from fedoperator.resources import jobs, shared_objects
from fedoperator.resources.labels import NO_POLICY_LABEL
from fedtrain.contract import HUB_PORT, Role
from tests.support.resources.network_policies import Pod, may_connect
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import SimulatedCluster, a_cluster

HOME, SYSTEM = "default", "fedtrain"
OPERATOR = Pod(SYSTEM, {"fedtrain.dev/component": "operator"})
STRANGER = Pod(HOME, {"app": "web"})
OF_TWO_NODES = [
    {"name": "north", "trainer": {"nodes": 2}},
    {"name": "south", "trainer": {"nodes": 2}},
]


def made(cluster: SimulatedCluster) -> tuple[list[dict], dict[tuple[Role, str], Pod]]:
    """All NetworkPolicies of a training, and a pod of each role and participant."""
    policies, pods = {}, {}
    for identity, workload in cluster.workloads.items():
        for document in shared_objects.build_shared_objects(workload, SYSTEM):
            if document["kind"] == "NetworkPolicy":
                policies[document["metadata"]["name"]] = document
        template = jobs.build_job(workload, "controller")["spec"]["template"]
        labels = template["metadata"]["labels"]
        pods[identity.role, identity.participant] = Pod(HOME, labels)
    return list(policies.values()), pods


def finished(**changes) -> tuple[list[dict], dict[tuple[Role, str], Pod]]:
    return made(a_cluster(2).edit_spec(rounds=1, evaluation={}, **changes).run_to_end())


def test_nodes_of_one_participant_talk_to_each_other_and_to_nobody_else():
    policies, pods = finished(participants=OF_TWO_NODES)
    north, south = pods[Role.TRAIN, "north"], pods[Role.TRAIN, "south"]
    assert may_connect(policies, north, north, 29500)
    assert may_connect(policies, north, north, 41234), "NCCL and gloo choose their ports"
    for one, other in ((north, south), (south, north), (north, STRANGER), (STRANGER, north)):
        assert not may_connect(policies, one, other, 29500)
    same_name_elsewhere = Pod("elsewhere", north.labels)
    assert not may_connect(policies, north, same_name_elsewhere, 29500)
    assert not may_connect(policies, same_name_elsewhere, north, 29500)
    other_training = Pod(HOME, {**north.labels, "fedtrain.dev/training": "another"})
    assert not may_connect(policies, other_training, north, 29500)


def test_of_single_nodes_no_pod_reaches_another():
    policies, pods = finished()
    assert len(pods) > 4
    for one in (*pods.values(), STRANGER, OPERATOR):
        for other in pods.values():
            assert not may_connect(policies, one, other, 29500), (one, other)
    assert may_connect(policies, STRANGER, OPERATOR, 443), "it is not the training's business"


def test_everybody_may_ask_for_names_and_for_nothing_outside():
    policies, pods = finished()
    dns, internet = Pod("kube-system", {"k8s-app": "kube-dns"}), Pod("", None, "93.184.216.34")
    for pod in pods.values():
        assert may_connect(policies, pod, dns, 53, "UDP")
        assert may_connect(policies, pod, dns, 53)
        assert not may_connect(policies, pod, dns, 443)
        assert not may_connect(policies, pod, internet, 443)
        assert not may_connect(policies, pod, internet, 53, "UDP")


@pytest.mark.parametrize(
    ("where", "address", "in_resolv_conf"),
    [
        ("GKE with Cloud DNS", "169.254.169.254", ()),
        ("AKS with LocalDNS", "169.254.10.11", ()),
        ("NodeLocal DNSCache", "169.254.20.10", ()),
        ("NodeLocal DNSCache at the address of kube-dns", "10.96.0.10", ("10.96.0.10",)),
        ("the same, with IPv6", "fd00::a", ("fd00::a",)),
    ],
)
def test_name_servers_that_are_no_pods_are_reached(where, address, in_resolv_conf):
    cluster = a_cluster(2).edit_spec(rounds=1, evaluation={}).run_to_end()
    (first,) = (w for i, w in cluster.workloads.items() if i.role is Role.PREPARE)
    policies = [
        document
        for document in shared_objects.build_shared_objects(first, SYSTEM, in_resolv_conf)
        if document["kind"] == "NetworkPolicy"
    ]
    labels = jobs.build_job(first, "controller")["spec"]["template"]["metadata"]["labels"]
    pod, server = Pod(HOME, labels), Pod("", None, address)
    assert may_connect(policies, pod, server, 53, "UDP"), where
    assert not may_connect(policies, pod, server, 80), "of a cloud this answers with credentials"


def test_egress_allows_datagrams_where_it_says_so():
    allowed = [{"cidr": "10.20.0.0/16", "ports": [514], "protocol": "UDP"}]
    policies, pods = finished(network={"egress": allowed})
    north, logs = pods[Role.TRAIN, "north"], Pod("", None, "10.20.3.4")
    assert may_connect(policies, north, logs, 514, "UDP")
    assert not may_connect(policies, north, logs, 514)


def test_egress_allows_a_store_to_participants_alone():
    allowed = [{"cidr": "10.20.0.0/16", "ports": [443]}, {"cidr": "192.0.2.7/32"}]
    policies, pods = finished(network={"egress": allowed})
    store, other = Pod("", None, "10.20.3.4"), Pod("", None, "10.21.0.1")
    north, aggregator = pods[Role.TRAIN, "north"], pods[Role.AGGREGATE, ""]
    assert may_connect(policies, north, store, 443)
    assert not may_connect(policies, north, store, 80)
    assert not may_connect(policies, north, other, 443)
    assert may_connect(policies, north, Pod("", None, "192.0.2.7"), 8080, "UDP")
    assert not may_connect(policies, aggregator, store, 443)


def test_the_hub_hears_participants_and_the_operator_on_its_port_alone():
    policies, pods = made(a_resident_cluster(2, rounds=1).in_round(1))
    hub, north = pods[Role.PREPARE, ""], pods[Role.TRAIN, "north"]
    assert may_connect(policies, north, hub, HUB_PORT)
    assert may_connect(policies, OPERATOR, hub, HUB_PORT)
    for one, port in ((north, 22), (OPERATOR, 22), (STRANGER, HUB_PORT)):
        assert not may_connect(policies, one, hub, port)
    assert not may_connect(policies, hub, north, 29500)
    assert not may_connect(policies, Pod(SYSTEM, {"app": "web"}), hub, HUB_PORT)
    impostor = Pod(HOME, {"fedtrain.dev/component": "operator"})
    assert not may_connect(policies, impostor, hub, HUB_PORT)


def test_ambient_istio_may_tunnel_only_to_the_hub():
    policies, pods = made(a_resident_cluster(2, rounds=1).in_round(1))
    hub, north = pods[Role.PREPARE, ""], pods[Role.TRAIN, "north"]
    assert may_connect(policies, north, hub, 15008)
    assert may_connect(policies, OPERATOR, hub, 15008)
    for one, other in ((STRANGER, hub), (north, STRANGER), (north, pods[Role.TRAIN, "south"])):
        assert not may_connect(policies, one, other, 15008)


def test_ambient_istio_may_probe_only_the_hubs_port():
    policies, pods = made(a_resident_cluster(2, rounds=1).in_round(1))
    hub, north = pods[Role.PREPARE, ""], pods[Role.TRAIN, "north"]
    for address in ("169.254.7.127", "fd16:9254:7127:1337:ffff:ffff:ffff:ffff"):
        kubelet = Pod("", None, address)
        assert may_connect(policies, kubelet, hub, HUB_PORT)
        assert not may_connect(policies, kubelet, hub, 22)
        assert not may_connect(policies, kubelet, north, HUB_PORT)


def test_the_sidecar_of_every_pod_can_be_given_its_control_plane():
    allowed = [{"cidr": "10.20.0.0/16", "ports": [15012]}]
    policies, pods = finished(network={"allPodsEgress": allowed})
    assert (Role.PREPARE, "") in pods
    for pod in pods.values():
        assert may_connect(policies, pod, Pod("", None, "10.20.3.4"), 15012)
        assert not may_connect(policies, pod, Pod("", None, "10.20.3.4"), 443)


def test_policy_none_makes_none():
    policies, pods = finished(network={"policy": "None"}, participants=OF_TWO_NODES)
    assert policies == []
    assert all(NO_POLICY_LABEL in pod.labels for pod in pods.values())
    assert not any(NO_POLICY_LABEL in pod.labels for pod in finished()[1].values())


def test_policies_come_before_the_first_pod_and_are_the_trainings_own():
    cluster = a_cluster(2).settle()
    (prepare,) = cluster.workloads.values()
    first, job = (
        shared_objects.build_shared_objects(prepare, SYSTEM)[0],
        jobs.build_job(prepare, "controller"),
    )
    assert (first["kind"], job["kind"]) == ("NetworkPolicy", "Job")
    assert first["metadata"]["ownerReferences"] == job["metadata"]["ownerReferences"]
    assert first["spec"]["podSelector"] == {"matchLabels": {"fedtrain.dev/training": "digits"}}


@pytest.mark.parametrize(
    ("policy", "said", "helped"),
    [
        ("Strict", "ConnectTimeoutError: 10.1.2.3 timed out", True),
        ("None", "ConnectTimeoutError: 10.1.2.3 timed out", False),
        ("Strict", "ZeroDivisionError: division by zero", False),
    ],
)
def test_a_script_that_cannot_connect_is_told_what_allows_it(policy, said, helped):
    cluster = a_cluster(2, network={"policy": policy}).in_round(1)
    identity = cluster.active_tasks(Role.TRAIN)[0]
    cluster.fail(identity)
    object.__setattr__(cluster.jobs[identity].problem, "message", said)
    cluster.settle()
    failure = cluster.participant(identity.participant).last_failure
    assert ("spec.network.egress" in failure) == helped


def test_the_hub_is_ready_only_once_it_listens():
    """Otherwise the operator would blame a firewall for a hub that is still starting."""
    cluster = a_resident_cluster(2, rounds=1).in_round(1)
    probes = {}
    for key, workload in cluster.workloads.items():
        pod = jobs.build_job(workload, "controller")["spec"]["template"]["spec"]
        if probe := pod["containers"][0].get("startupProbe"):
            probes[key.role] = probe["tcpSocket"]["port"]
    assert probes == {Role.PREPARE: HUB_PORT}
