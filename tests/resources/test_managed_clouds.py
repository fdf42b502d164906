"""The policies and pods of the operator and the commands follow the rules of GKE, EKS and AKS."""

from ipaddress import ip_address, ip_network
from types import SimpleNamespace

import pytest

from fedoperator.api.pod_defaults import BUILT_IN, PodDefaults
from fedoperator.client.volumes import saved_settings, temporary_pod, training_pods
from fedoperator.controller.job_placement import JobPlacement
from fedoperator.resources import network_policies, pod_settings
from fedoperator.rounds.jobs import admission
from fedoperator.sites.agent.network import probe_job
from fedtrain.contract import HUB_PORT, Role
from tests.support.controller.harness import a_training
from tests.support.resources import clouds
from tests.support.resources.network_policies import Pod, may_connect
from tests.support.resources.rendering import job_of, training_of, workloads

BOTH = [{"cidr": "198.51.100.0/24", "ports": [443]}, {"cidr": "2001:db8::/32", "ports": [443]}]
NETWORKS = {
    "default": {},
    "both families": {"egress": BOTH, "allPodsEgress": BOTH, "fetchEgress": BOTH},
    "only IPv6": {"egress": BOTH[1:], "allPodsEgress": BOTH[1:], "fetchEgress": BOTH[1:]},
}
SCRIPT = {"image": "trainer", "command": ["train"]}
ON_GPUS = SCRIPT | {"resources": {"limits": {clouds.GPU: 1}}, "nodeSelector": clouds.SPOT}


def outside(address) -> Pod:
    return Pod("", None, str(address))


def build_network(network):
    """All policies of a training, and a pod of each role."""
    spec = {"model": {"base": {"hub": "org/tiny"}}, "trainer": SCRIPT | {"nodes": 2}}
    training = training_of(a_training(pods="Resident", network=network, **spec))
    policies, pods = [network_policies.build_handover_policy(training, "other")], {}
    for workload in workloads(training):
        servers = ("10.0.0.10", "fd00::a")
        policies += network_policies.build_policies(workload, "fedtrain", servers, BUILT_IN)
        labels = job_of(workload)["spec"]["template"]["metadata"]["labels"]
        pods[workload.key.role] = Pod(training.namespace, labels)
    return policies, pods


@pytest.mark.parametrize("network", NETWORKS)
def test_no_policy_offends_a_cloud(network):
    policies, _ = build_network(NETWORKS[network])
    assert [text for one in policies for text in clouds.list_policy_offences(one)] == []


@pytest.mark.parametrize("network", NETWORKS)
def test_on_aks_a_trainer_reaches_its_hub_and_stays_isolated(network):
    policies, pods = build_network(NETWORKS[network])
    enforced = clouds.keep_on_azure(policies)
    assert may_connect(enforced, pods[Role.TRAIN], pods[Role.PREPARE], HUB_PORT)
    for role, pod in pods.items():
        fetches = role is Role.FETCH and network == "default"
        assert may_connect(enforced, pod, outside("93.184.216.34"), 443) == fetches
        assert may_connect(policies, pod, outside("2600:9000::1"), 443) == fetches
        assert may_connect(policies, pod, outside("2001:db8::1"), 443) == (
            fetches or network != "default"
        )
        assert not may_connect(enforced, outside("10.1.2.3"), pod, HUB_PORT)
        assert not may_connect(policies, outside("fd00::1"), pod, HUB_PORT)


def test_through_nat64_the_fetch_reaches_exactly_what_it_reaches_with_ipv4():
    policies, pods = build_network({})
    (ipv4,) = (one for one in policies if "except" in str(one))
    private = map(ip_network, ipv4["spec"]["egress"][0]["to"][0]["ipBlock"]["except"])
    ends = [(int(one[0]), int(one[-1])) for one in private]
    edges = {n % 2**32 for first, last in ends for n in (first - 1, first, last, last + 1)}
    reached = set()
    for address in map(ip_address, edges):
        is_open = may_connect(policies, pods[Role.FETCH], outside(address), 443)
        assert (
            may_connect(policies, pods[Role.FETCH], outside(f"64:ff9b::{address}"), 443) == is_open
        )
        reached.add(is_open)
    assert reached == {True, False}


class Claims:
    """What the operator and the commands read from a cluster whose claims are all new."""

    def __init__(self, mode: str) -> None:
        self._mode = mode

    def read_claim(self, name):
        return {"metadata": {"name": name}, "spec": {"accessModes": [self._mode]}}

    async def read_claims(self, names, fresh=False):
        return list(map(self.read_claim, names))

    async def place(self, *_, **__):
        """No volume has failed to attach."""

    def core_path(self, kind):
        return kind

    def list(self, *_, **__):
        return []


@pytest.fixture
def build_pods(monkeypatch):
    """All pods of a training by their kind, placed for claims with an access mode."""

    async def build(trainer, mode, defaults=BUILT_IN):
        installed = SimpleNamespace(defaults=defaults, controller_image="controller")
        monkeypatch.setattr(training_pods, "find_installation", lambda _: installed)
        monkeypatch.setattr(temporary_pod, "check_rights", lambda _: None)
        document = a_training(
            trainer=trainer,
            model={"base": {"hub": "org/tiny"}},
            output={"claimName": "models"},
            exchange={"size": "1Gi", "accessModes": [mode]},
        )
        document["spec"]["participants"] = [{"name": "north", "data": {"claimName": "north"}}]
        training, cluster = admission.pin_defaults(training_of(document), defaults), Claims(mode)
        placement = JobPlacement(training, cluster, "ctl", defaults)
        made = {one.key.role: await placement.build_job(one) for one in workloads(training)}
        settings = pod_settings.resolve_settings(training, defaults)
        made["network check"] = probe_job.build_job("north", "ours", "ctl", "", settings)
        pods = {kind: job["spec"]["template"] for kind, job in made.items()}
        temporary = training_pods.TrainingPods(cluster, training)
        pods["upload"] = temporary.build("upload", [temporary_pod.Mount("north", is_writable=True)])
        saved = saved_settings.drop_gpu_toleration(temporary.resolve_reader().spec, defaults)
        settings = saved_settings.select_settings(saved, defaults)
        return pods | {"reader": temporary_pod.build_pod("a", "ctl", [], settings)}

    return build


@pytest.mark.parametrize(
    ("trainer", "mode", "defaults"),
    [
        (ON_GPUS, "ReadWriteMany", BUILT_IN),
        (ON_GPUS, "ReadWriteMany", PodDefaults(node_selector=clouds.SPOT)),
        (SCRIPT | {"nodeSelector": clouds.SPOT}, "ReadWriteOnce", BUILT_IN),
    ],
    ids=["GPUs and shares", "every pod on spot nodes", "disks without GPUs"],
)
async def test_autopilot_runs_every_pod(build_pods, trainer, mode, defaults):
    pods = await build_pods(trainer, mode, defaults)
    assert set(Role) < pods.keys()
    offences = {kind: list(clouds.list_pod_offences(pod)) for kind, pod in pods.items()}
    assert offences == {kind: [] for kind in pods}


async def test_only_pods_on_spot_nodes_may_be_evicted(build_pods):
    for kind, pod in (await build_pods(ON_GPUS, "ReadWriteMany")).items():
        is_spot = pod["spec"].get("nodeSelector") == clouds.SPOT
        assert (clouds.SAFE_TO_EVICT in pod["metadata"]["annotations"]) != is_spot, kind


async def test_only_the_upload_to_a_disk_follows_the_trainers(build_pods):
    for mode, follows in (("ReadWriteOnce", True), ("ReadWriteMany", False)):
        pod = (await build_pods(ON_GPUS, mode))["upload"]
        assert ("nodeSelector" in pod["spec"]) == follows
        assert ("eks.amazonaws.com/instance-gpu-count" in str(pod)) == follows
