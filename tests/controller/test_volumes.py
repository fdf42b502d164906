"""Tests trainings on disks and broken nodes, with the real scheduler and real controllers.

The tests play the kubelets, and a provisioner whose class waits for the first consumer.
"""

import asyncio
import contextlib
import json
import subprocess
import time
from datetime import UTC, datetime, timedelta

import pytest

from benchmarks.operated import world
from devcluster import binaries, played
from fedoperator.api.training import Training
from fedoperator.controller import hub_connections, job_observer
from fedoperator.kube import api_session, errors
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.kube.volume_tracker import VolumeTracker
from fedoperator.resources import claims
from fedoperator.resources.labels import attempt_key
from fedoperator.resources.pod_status import PREPARING_EXIT
from fedoperator.rounds.observed import HubReport, WorkloadState
from fedtrain.contract import OUTPUT_CHECKED, Message
from tests.support.controller import harness, job_statuses
from tests.support.controller.harness import NAME, ControllerHarness, a_training
from tests.support.docs import ROOT

pytestmark = pytest.mark.apiserver

EXCHANGE = "digits-exchange"
DISK = {"size": "1Gi", "storageClassName": "disk", "accessModes": ["ReadWriteOnce"]}
ZONE = "topology.kubernetes.io/zone"
HOST, GPU = "kubernetes.io/hostname", "nvidia.com/gpu"
STORAGE = "/apis/storage.k8s.io/v1"
CLASS = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "disk"},
    "provisioner": "disk.example.com",
    "volumeBindingMode": "WaitForFirstConsumer",
}


class Cluster(ControllerHarness):
    """Has nodes of its own, whose names begin with the namespace."""

    def node(self, name):
        return f"{self.namespace}-{name}"

    async def add_node(self, name, cpu=8, gpus=0, zone="one"):
        room = {"cpu": str(cpu), "memory": "32Gi", "pods": "50", GPU: str(gpus)}
        named = {HOST: self.node(name), "pool": name, ZONE: zone} | (
            {f"{GPU}.present": "true"} if gpus else {}
        )
        attaches = {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}
        meta = {"name": self.node(name), "labels": named, "annotations": attaches}
        status = {"capacity": room, "allocatable": room}
        node = await self.api.request("POST", "/api/v1/nodes", {"metadata": meta, "status": status})
        node["spec"]["taints"] = [{"key": GPU, "effect": "NoSchedule"}] if gpus else []
        await self.api.request("PUT", f"/api/v1/nodes/{meta['name']}", node)

    async def wait_for_scheduler(self, node):
        """Wait, without reconciling, until the scheduler uses a new node. It watches nodes and pods
        separately, so it could otherwise hear of a later pod first."""
        spec = {"nodeSelector": {"pool": node}, "containers": [{"name": "probe", "image": "probe"}]}
        pod = {"metadata": {"name": "probe"}, "spec": spec}
        await self.api.request("POST", self.path("pods"), pod)
        async with asyncio.timeout(60):
            while "nodeName" not in pod["spec"]:
                await asyncio.sleep(0.1)
                pod = await self.api.request("GET", self.path("pods", "probe"))

    async def until(self, find):
        """Reconcile, as if every Job were overdue, until `find` returns something."""
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            self.advance_time(seconds=10)
            with contextlib.suppress(errors.NameTaken):  # a deleted training's round is left
                await self.settle()
            if found := await find():
                return found
            await asyncio.sleep(0.1)
        raise AssertionError(((await self.rounds())[-1]["status"], await self.events()))

    async def claim(self, name=EXCHANGE):
        return await self.api.request("GET", self.path("persistentvolumeclaims", name))

    async def add_claim(self, name, node, **annotations):
        """A disk that an upload has bound on a node."""
        spec = {key: DISK[key] for key in ("accessModes", "storageClassName")}
        spec["resources"] = {"requests": {"storage": "1Gi"}}
        meta = {
            "name": name,
            "annotations": {"volume.kubernetes.io/selected-node": self.node(node)},
        }
        meta["annotations"] |= annotations
        path = self.path("persistentvolumeclaims")
        await self.api.request("POST", path, {"metadata": meta, "spec": spec})

    async def provision(self, name=EXCHANGE, *, kind="disk"):
        async def find():
            return claims.get_selected_node(await self.claim(name))

        node, claim = await self.until(find), await self.claim(name)
        meta = claim["metadata"]
        spec = {key: DISK[key] for key in ("accessModes", "storageClassName")}
        spec["capacity"] = claim["spec"]["resources"]["requests"]
        spec["claimRef"] = {key: meta[key] for key in ("name", "namespace", "uid")}
        if kind == "local":
            here = {"matchExpressions": [{"key": HOST, "operator": "In", "values": [node]}]}
            spec["local"] = {"path": "/unused"}
            spec["nodeAffinity"] = {"required": {"nodeSelectorTerms": [here]}}
        elif kind == "nfs":
            spec["nfs"] = {"server": "localhost", "path": "/unused"}
        else:
            spec["csi"] = {"driver": "disk.example.com", "volumeHandle": meta["uid"]}
            named = (await self.api.request("GET", f"/api/v1/nodes/{node}"))["metadata"]["labels"]
            near = {"matchExpressions": [{"key": ZONE, "operator": "In", "values": [named[ZONE]]}]}
            spec["nodeAffinity"] = {"required": {"nodeSelectorTerms": [near]}}
        volume = {"metadata": {"name": meta["uid"]}, "spec": spec}
        await self.api.request("POST", "/api/v1/persistentvolumes", volume)
        return node

    async def attach(self):
        """Report each disk as attached, as a CSI driver does."""
        path = f"{STORAGE}/volumeattachments"
        for one in (await self.api.request("GET", path))["items"]:
            if not one["status"]["attached"]:
                one["status"]["attached"] = True
                with contextlib.suppress(errors.Gone, errors.Conflict):  # detached meanwhile
                    await self.api.request("PUT", f"{path}/{one['metadata']['name']}/status", one)

    async def scheduled(self, role, count=1, **labels):
        """Wait until that many unfinished pods of a role have a node."""
        selector = ",".join(f"fedtrain.dev/{k}={v}" for k, v in (labels | {"role": role}).items())
        query = {"labelSelector": selector, "fieldSelector": "spec.nodeName!=,status.phase=Pending"}

        async def find():
            await self.attach()
            pods = (await self.api.request("GET", self.path("pods"), query=query))["items"]
            return pods if len(pods) == count else None

        return await self.until(find)

    async def finish(self, role, count=1):
        pods = await self.scheduled(role, count)
        for pod in pods:
            result = job_statuses.plausible(role, pod["metadata"]["name"], count)
            await self._write_pod_status(pod, job_statuses.ended(pod, 0, Message(result=result)))
        return nodes_of(pods)

    async def hold(self, claim, node):
        """Run somebody else's pod with the claim."""
        spec = {
            "nodeName": self.node(node),
            "containers": [{"name": "holder", "image": "holder"}],
            "volumes": [{"name": "disk", "persistentVolumeClaim": {"claimName": claim}}],
        }
        pod = {"metadata": {"name": "holder"}, "spec": spec}
        pod = await self.api.request("POST", self.path("pods"), pod)
        await self._write_pod_status(pod, {"phase": "Running"})

        async def find():
            await self.attach()
            status = (await self.api.request("GET", f"/api/v1/nodes/{self.node(node)}"))["status"]
            return (await self.claim(claim))["metadata"]["uid"] in str(status)

        await self.until(find)

    async def says(self, reason, text=""):
        """Wait for the training's reason, and return its message."""

        async def find():
            await self.attach()
            status = await self.status()
            return (
                status.get("reason") == reason and text in status["message"] and status["message"]
            )

        return await self.until(find)


class PlayedHubs(hub_connections.HubConnections):
    """Reports for a hub whose pod is ready that it has prepared the volume."""

    async def get_reports(self, key, training, jobs, pods):
        job, now = hub_connections._find_hub_job(jobs), datetime.now(UTC)
        if job is None:
            return (), None
        done = {"job_uid": job["metadata"]["uid"], "state": WorkloadState.SUCCEEDED}
        return (HubReport(key=attempt_key(job), since=now, **done),), now


def nodes_of(pods):
    return {pod["spec"]["nodeName"].rpartition("-")[2] for pod in pods}


def on_disks(participants=("north", "south"), exchange=DISK, **trainer):
    training = a_training(participants, exchange=exchange, rounds=1, retries=0)
    training["spec"]["trainer"] |= {"resources": {"requests": {"cpu": "1"}}} | trainer
    return training


@pytest.fixture(scope="module")
def control_plane(tmp_path_factory):
    audit = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "None"}]}
    with pytest.MonkeyPatch.context() as patch:
        more = (
            *played.CONTROLLERS,
            "persistentvolume-attach-detach-controller",
            "persistentvolumeclaim-protection-controller",
            "ephemeral-volume-controller",
        )
        patch.setattr(played, "CONTROLLERS", more)
        with played.control_plane([], audit, tmp_path_factory.mktemp("played")) as found:
            kubectl = [binaries.built("kubectl"), f"--kubeconfig={found.kubeconfig}"]
            for words in (
                ("create", "-f", ROOT / "manifests" / "crds", "-f", "-"),
                ("wait", "--for=condition=Established", "crd", "--all"),
            ):
                subprocess.run(
                    [*kubectl, *words], input=json.dumps(CLASS), text=True, check=True, timeout=60
                )
            yield found.kubeconfig


@pytest.fixture
async def cluster(control_plane):
    session = api_session.ApiSession(await api_session.load_config(control_plane))
    cluster = Cluster(session)
    await cluster.open()
    yield cluster
    await session.request("DELETE", f"/api/v1/namespaces/{cluster.namespace}")
    await session.request("DELETE", "/api/v1/nodes")
    await session.close()


@pytest.mark.release
async def test_participants_that_fit_on_one_node_share_its_disk(cluster):
    await cluster.add_node("a")
    await cluster.add_node("b")
    await cluster.apply(on_disks())
    await cluster.provision()
    await cluster.finish("prepare")
    await cluster.finish("init")
    assert len(nodes_of(await cluster.scheduled("train", 2))) == 1


@pytest.mark.release
@pytest.mark.parametrize("selector", [{"nodeSelector": {"pool": "gpu"}}, {}], ids=["named", "any"])
async def test_a_local_volume_is_made_on_the_tainted_node_of_the_trainers(cluster, selector):
    await cluster.add_node("cpu", cpu=64)
    await cluster.add_node("gpu", gpus=4)
    tolerations = [{"key": GPU, "operator": "Exists"}]
    await cluster.apply(
        on_disks(resources={"limits": {GPU: 1}}, tolerations=tolerations, **selector)
    )
    assert await cluster.provision(kind="local") == cluster.node("gpu")
    for role, count in (("prepare", 1), ("init", 1), ("train", 2), ("aggregate", 1)):
        assert await cluster.finish(role, count) == {"gpu"}


@pytest.mark.release
async def test_the_exchange_is_made_on_the_node_of_the_uploaded_data(cluster):
    await cluster.add_node("large", cpu=64)
    await cluster.add_node("small", cpu=1)
    await cluster.add_claim("records", "small")
    training = on_disks()
    training["spec"]["participants"][1]["data"] = {"claimName": "records"}
    await cluster.apply(training)
    assert await cluster.provision(kind="local") == cluster.node("small")


@pytest.mark.release
async def test_no_pod_reads_a_claim_whose_upload_has_not_finished(cluster):
    await cluster.add_node("a")
    await cluster.add_claim("records", "a", **{claims.UPLOAD_ANNOTATION: "true"})
    training = on_disks(("north",))
    training["spec"]["participants"][0]["data"] = {"claimName": "records"}
    await cluster.apply(training)
    await cluster.provision()
    await cluster.finish("prepare")
    assert "--claim records=" in await cluster.says("UploadUnfinished")
    assert list(await cluster.jobs()) == ["digits-prepare-0-1"]

    claim = await cluster.claim("records")
    del claim["metadata"]["annotations"][claims.UPLOAD_ANNOTATION]
    await cluster.api.request("PUT", cluster.path("persistentvolumeclaims", "records"), claim)
    cluster.advance_time(minutes=1)
    await cluster.settle()
    assert "digits-init-0-north-1" in await cluster.jobs()


async def begin_with_held_data(cluster, cpu):
    """South and west need a disk that another pod holds on the node that the scheduler avoids."""
    await cluster.add_node("large", cpu=64)
    training = on_disks(("north", "south", "west"))
    for participant in training["spec"]["participants"][1:]:
        participant["data"] = {"claimName": "records"}
    await cluster.apply(training)
    await cluster.provision(kind="nfs")
    await cluster.finish("prepare")
    await cluster.add_node("small", cpu=cpu)
    await cluster.add_claim("records", "small")
    await cluster.provision("records")
    await cluster.hold("records", "small")
    await cluster.finish("init")


@pytest.mark.release
async def test_after_a_multi_attach_error_a_free_retry_runs_where_the_disk_is(cluster):
    await begin_with_held_data(cluster, cpu=3)
    assert nodes_of(await cluster.scheduled("train", 2, attempt=2)) == {"small"}
    north, *others = (await cluster.rounds())[-1]["status"]["participants"]
    assert north["attempt"] == 1  # the exchange says ReadWriteOnce too, but spans the nodes
    assert [(p["failure"], p["lastFailure"][:11]) for p in others] == [("Free", "MultiAttach")] * 2
    assert "digits-train-1-south-1" not in await cluster.jobs()


@pytest.mark.release
async def test_a_node_is_required_only_while_the_disk_is_in_use_there(cluster):
    await begin_with_held_data(cluster, cpu=0.5)
    message = await cluster.says("Unschedulable", "records")
    assert f"on node {cluster.node('small')} with pod holder" in message
    await cluster.api.request("DELETE", cluster.path("pods", "holder"), {"gracePeriodSeconds": 0})
    assert nodes_of(await cluster.scheduled("train", 2, attempt=3)) == {"large"}


@pytest.mark.release
@pytest.mark.parametrize(
    ("south", "reason", "field"),
    [
        ({"resources": {"requests": {"cpu": "8"}}}, "Unschedulable", "trainer.resources"),
        ({"nodeSelector": {"pool": "b"}}, "VolumeNodeConflict", "trainer.nodeSelector"),
    ],
    ids=["outgrown", "other-node"],
)
async def test_a_training_that_needs_a_second_node_is_told_what_to_change(
    cluster, south, reason, field
):
    await cluster.add_node("a", cpu=4)
    training = on_disks()
    training["spec"]["participants"][1]["trainer"] = south
    await cluster.apply(training)
    await cluster.provision(kind="local")
    await cluster.add_node("b")
    await cluster.finish("prepare")
    await cluster.finish("init")
    message = await cluster.says(reason, "exchange.accessModes: [ReadWriteMany]")
    assert all(word in message for word in ("south", EXCHANGE, cluster.node("a"), field))


@pytest.mark.release
async def test_a_refused_access_mode_is_named_and_the_remedy_works(cluster):
    await cluster.add_node("a")
    await cluster.apply(on_disks(exchange=DISK | {"accessModes": ["ReadWriteMany"]}))
    await cluster.settle()
    await cluster.warn(await cluster.claim(), "ProvisioningFailed", "disks have one node")
    message = await cluster.says("ClaimUnbound", "disks have one node")
    assert "(class disk, ReadWriteMany)" in message
    assert f"kubectl delete fedt/{NAME} pvc/{EXCHANGE} -n {cluster.namespace}" in message

    await cluster.delete("federatedtrainings", NAME)  # and the user forgets the claim
    await cluster.apply(on_disks())
    message = await cluster.says("ClaimDiffers", "ReadWriteMany instead of ReadWriteOnce")
    assert f"kubectl delete pvc {EXCHANGE}" in message
    await cluster.delete("persistentvolumeclaims", EXCHANGE)
    await cluster.until(cluster.jobs)
    await cluster.provision()
    assert await cluster.finish("prepare") == {"a"}


async def test_a_cluster_without_a_default_class_is_named(cluster):
    await cluster.add_node("a")
    await cluster.apply(on_disks(exchange={"size": "1Gi"}))
    assert "exchange.storageClassName" in await cluster.says("ClaimUnbound", "no default")


@pytest.mark.release
async def test_a_claim_that_only_waits_for_a_node_is_not_blamed(cluster):
    await cluster.add_node("a", cpu=0.01)
    await cluster.apply(on_disks())
    assert EXCHANGE not in await cluster.says("Unschedulable", "Insufficient cpu")


@pytest.mark.release
async def test_a_retry_moves_to_a_sound_node_and_still_runs_if_there_is_no_other(cluster):
    """The scheduler favors the broken node, which has the image and by far the most room."""

    async def fail(attempt, *, is_rejected=False):
        (pod,) = await cluster.scheduled("train", attempt=attempt)
        status = job_statuses.ended(pod, 1, Message(reason="ScriptFailed", message="ECC error"))
        if is_rejected:
            status = {"phase": "Failed", "reason": "UnexpectedAdmissionError"}
        await cluster._write_pod_status(pod, status)
        return nodes_of([pod])

    volume, claim = world.claim("shared", namespace=cluster.namespace)
    await cluster.api.request("POST", "/api/v1/persistentvolumes", volume)
    await cluster.api.request("POST", cluster.path("persistentvolumeclaims"), claim)
    await cluster.add_node("broken", cpu=64)
    path = f"/api/v1/nodes/{cluster.node('broken')}/status"
    node = await cluster.api.request("GET", path)
    node["status"]["images"] = [{"names": ["recipes:1"], "sizeBytes": 3300 * 10**6}]
    await cluster.api.request("PUT", path, node)
    training = on_disks(("north",), {"claimName": "shared"}, image="recipes:1")
    training["spec"]["retries"] = 5
    await cluster.apply(training)
    await cluster.finish("prepare")
    await cluster.finish("init")

    assert await fail(1) == {"broken"}
    assert await fail(2, is_rejected=True) == {"broken"}
    await cluster.add_node("sound", cpu=2)
    await cluster.wait_for_scheduler("sound")
    cluster.restart()
    assert await fail(3) == {"sound"}
    for reason in ("ScriptFailed", "PodRejected"):
        messages = [text for found, text in await cluster.events() if found == reason]
        assert any(cluster.node("broken") in text for text in messages)
    # Once the script has failed everywhere, the last failure decides.
    assert await fail(4) == {"broken"}
    assert await cluster.finish("train") == {"sound"}


@pytest.mark.release
async def replace_binding_pod(cluster):
    """End the pod that has bound the exchange beside the output, and return the hub's pod."""
    (first,) = await cluster.scheduled("prepare")
    assert claims.list_mounted(first["spec"]) == [EXCHANGE, "models"]
    await cluster._write_pod_status(first, job_statuses.ended(first, PREPARING_EXIT, Message()))
    (hub,) = await cluster.scheduled("prepare")
    assert claims.list_mounted(hub["spec"]) == [EXCHANGE]
    return hub


async def test_a_served_exchange_is_made_in_the_zone_of_an_output_whose_node_is_gone(cluster):
    await cluster.add_node("east", cpu=64, zone="east")  # which the scheduler favors
    for name in ("old", "west"):
        await cluster.add_node(name, cpu=2, zone="west")
    await cluster.add_claim("models", "old")
    await cluster.provision("models")
    await cluster.api.request("DELETE", f"/api/v1/nodes/{cluster.node('old')}")
    training = on_disks(exchange={"size": "1Gi", "storageClassName": "disk", "access": "Served"})
    training["spec"]["output"] = {"claimName": "models"}
    await cluster.apply(training)
    assert await cluster.provision() == cluster.node("west")
    assert nodes_of([await replace_binding_pod(cluster)]) == {"west"}


async def test_served_members_and_an_output_in_two_zones_get_nodes_and_the_hub_follows_its_disk(
    cluster, monkeypatch
):
    monkeypatch.setattr(harness, "HubConnections", PlayedHubs)
    cluster.restart()
    await cluster.add_node("east", cpu=64, zone="east")  # which the scheduler favors
    for name in ("west", "spare"):
        await cluster.add_node(name, cpu=2, zone="west")
    for claim, node in (("north", "east"), ("south", "west"), ("models", "west")):
        await cluster.add_claim(claim, node)
        await cluster.provision(claim)
    training = on_disks(exchange={"size": "30Gi", "storageClassName": "disk", "access": "Served"})
    training["spec"]["output"] = {"claimName": "models"}
    for one in training["spec"]["participants"]:
        one["data"] = {"claimName": one["name"]}
        one["scratch"] = {"claimName": f"{one['name']}-scratch"}
        await cluster.add_claim(
            f"{one['name']}-scratch", "east" if one["name"] == "north" else "west"
        )
        await cluster.provision(f"{one['name']}-scratch")
    await cluster.apply(training)

    assert await cluster.provision() == cluster.node("west")
    hub = await replace_binding_pod(cluster)
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    await cluster._write_pod_status(hub, job_statuses.running(hub) | ready)

    async def find_copy():
        found = await cluster.api.request("GET", cluster.path("persistentvolumeclaims"))
        names = (claim["metadata"]["name"] for claim in found["items"])
        return next((name for name in names if name.endswith("-copy")), None)

    assert await cluster.provision(await cluster.until(find_copy)) == cluster.node("east")
    await cluster.finish("init")
    (output,) = await cluster.scheduled("output")
    assert nodes_of([output]) == {"west"}
    checked = Message(result={"verdict": OUTPUT_CHECKED})
    await cluster._write_pod_status(output, job_statuses.ended(output, 0, checked))
    north, south = await cluster.scheduled("train", 2)
    assert nodes_of([north]) == {"east"}
    assert nodes_of([south]) <= {"west", "spare"}

    await cluster.api.request("DELETE", f"/api/v1/nodes/{cluster.node('west')}")
    gone = cluster.path("pods", hub["metadata"]["name"])
    await cluster.api.request("DELETE", gone, {"gracePeriodSeconds": 0})
    assert nodes_of(await cluster.scheduled("prepare")) == {"spare"}


async def run_hub(cluster, monkeypatch, **spec):
    """Start a served training, and return its hub's running pod."""
    monkeypatch.setattr(harness, "HubConnections", PlayedHubs)
    cluster.restart()
    training = on_disks(exchange={"size": "30Gi", "storageClassName": "disk", "access": "Served"})
    training["spec"] |= spec
    await cluster.apply(training)
    await cluster.provision()
    (hub,) = await cluster.scheduled("prepare")
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    await cluster._write_pod_status(hub, job_statuses.running(hub) | ready)
    return await cluster.api.request("GET", cluster.path("pods", hub["metadata"]["name"]))


@pytest.mark.parametrize("reason", ["DeletionByTaintManager", "EvictionByEvictionAPI"])
async def test_a_stuck_hub_is_removed_for_its_disk_only_if_its_node_is_lost(
    cluster, monkeypatch, reason
):
    await cluster.add_node("lost")
    hub = await run_hub(cluster, monkeypatch)
    name = hub["metadata"]["name"]
    await cluster.add_node("spare")
    await cluster.wait_for_scheduler("spare")
    node = await cluster.api.request("GET", path := f"/api/v1/nodes/{cluster.node('lost')}")
    await cluster.api.request("PUT", path, node | {"spec": {"unschedulable": True}})
    evicted = {"type": "DisruptionTarget", "status": "True", "reason": reason}
    await cluster._write_pod_status(hub, hub["status"] | {"conditions": [evicted]})
    await cluster.delete("pods", name)

    async def has_moved():
        await cluster.attach()
        spare = await cluster.api.request("GET", f"/api/v1/nodes/{cluster.node('spare')}")
        return (await cluster.claim())["metadata"]["uid"] in str(spare["status"])

    if reason != "DeletionByTaintManager":
        assert f"kubectl delete pod {name} " in await cluster.says("DiskHeld")
        assert not await has_moved()
        await cluster.api.request("DELETE", cluster.path("pods", name), {"gracePeriodSeconds": 0})
    await cluster.until(has_moved)


async def test_a_hubs_lost_node_is_noticed_while_no_round_awaits_it(cluster, monkeypatch):
    await cluster.add_node("lost")
    hub = await run_hub(cluster, monkeypatch)
    await cluster.delete("pods", hub["metadata"]["name"])
    job = (await cluster.jobs())["digits-prepare-0-1"] | {"status": {"ready": 0, "terminating": 1}}
    client, training = AsyncKubeClient(cluster.api), Training.from_object(await cluster.training())
    volumes, later = (
        VolumeTracker(client, training.namespace),
        datetime.now(UTC) + timedelta(hours=1),
    )
    (found,), _ = await job_observer.observe(client, training, [], [job], later, volumes)
    assert found.problem is not None
    assert found.problem.reason == "NodeLost"
