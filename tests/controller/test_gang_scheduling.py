"""Tests `scheduling.gang`, by which all pods of a participant start together or not at all."""

import asyncio
import time
from datetime import timedelta

import pytest

from benchmarks.operated.world import claim
from devcluster import played
from fedoperator.kube import api_session, errors
from fedoperator.resources import jobs
from fedtrain.contract import Role
from tests.support.controller.stage import Died, Stage, a_training
from tests.support.resources import rendering

pytestmark = pytest.mark.apiserver

GANG = {"scheduling": {"gang": True}, "rounds": 1, "quorum": {"minimum": 1}}
NORTH = "digits-train-1-north-1"
PATIENCE = 30.0


def with_nodes(nodes: int, *names: str) -> dict:
    """A training whose participants each have `nodes` pods."""
    training = a_training(names, **GANG)
    training["spec"]["trainer"] |= {"nodes": nodes, "resources": {"requests": {"cpu": "1"}}}
    return training


async def to_training(stage: Stage) -> None:
    """Reconcile until the participants' Jobs of round 1 exist."""
    for _ in range(5):
        await stage.settle()
        if any("-train-1-" in name for name in await stage.jobs()):
            return
        await stage.work_off()
    raise AssertionError(f"no participant was ever invited: {await stage.status()}")


@pytest.fixture
async def served(stage: Stage) -> bool:
    try:
        await stage.api.request("GET", "/apis/scheduling.k8s.io/v1beta1")
    except errors.Gone:
        return False
    return True


@pytest.fixture
def podgroups(served: bool) -> None:
    if not served:
        pytest.skip("this Kubernetes has no PodGroups; run `make nightly PART=newer`")


async def groups(stage: Stage) -> dict[str, dict]:
    found = await stage.api.request("GET", stage.path("podgroups"))
    return {group["metadata"]["name"]: group for group in found["items"]}


@pytest.mark.nightly
async def test_every_job_of_several_pods_has_a_podgroup_that_goes_with_it(stage, podgroups):
    await stage.apply(with_nodes(2, "north", "south"))
    await to_training(stage)
    there, jobs = await groups(stage), await stage.jobs()
    assert there.keys() == {NORTH, "digits-train-1-south-1", "digits-init-0-north-1"}
    pod, group = jobs[NORTH]["spec"]["template"]["spec"], there[NORTH]
    assert pod["schedulingGroup"] == {"podGroupName": NORTH}
    assert group["spec"]["schedulingPolicy"] == {"gang": {"minCount": 2}}
    (owner,) = group["metadata"]["ownerReferences"]
    assert (owner["kind"], owner["uid"]) == ("Job", jobs[NORTH]["metadata"]["uid"])


@pytest.mark.nightly
async def test_a_single_pod_needs_none(stage, podgroups):
    await stage.apply(with_nodes(1, "north"))
    await to_training(stage)
    assert await groups(stage) == {}


@pytest.mark.parametrize("replied", [False, True])
@pytest.mark.nightly
async def test_an_operator_that_died_between_the_two_makes_it_at_its_next_look(
    stage, podgroups, replied
):
    """If the API server's response was lost, the next reconcile finds the existing PodGroup."""
    await stage.apply(with_nodes(2, "north"))
    while NORTH not in await stage.jobs():
        stage.dies_after = stage.writes + 1
        try:
            await stage.look()
        except Died:
            stage.restart()
        if NORTH not in await stage.jobs():
            stage.dies_after = None
            await stage.work_off()
    assert NORTH not in await groups(stage)
    stage.dies_after = None
    await stage.settle()
    if replied:
        stage.restart()
        await stage.settle()
    assert NORTH in await groups(stage)
    assert any(v.startswith("GET") and "podgroups" in v for v in stage.tried) is replied


@pytest.mark.nightly
async def test_a_podgroup_name_with_another_owner_is_reported_and_retried(stage, podgroups):
    foreign = {
        "metadata": {"name": NORTH},
        "spec": {"schedulingPolicy": {"gang": {"minCount": 1}}},
    }
    await stage.api.request("POST", stage.path("podgroups"), foreign)
    await stage.apply(with_nodes(2, "north"))
    await to_training(stage)
    again = (await stage.look()).wake_at
    assert again is not None
    assert again <= stage.clock() + timedelta(seconds=31)
    asked = stage.tried[f"POST {stage.path('podgroups')}"]
    await stage.look()
    assert stage.tried[f"POST {stage.path('podgroups')}"] == asked + 1
    assert [reason for reason, _ in await stage.events()].count("NameTaken") == 1


async def test_without_podgroups_an_event_says_so_and_the_training_goes_on(stage, served):
    if served:
        pytest.skip("this Kubernetes has PodGroups, unlike conda-forge's")
    await stage.apply(with_nodes(2, "north"))
    await to_training(stage)
    await stage.settle()
    told = [message for reason, message in await stage.events() if reason == "GangUnavailable"]
    assert len(told) == 1
    assert "schedulingGroup" not in (await stage.jobs())[NORTH]["spec"]["template"]["spec"]


@pytest.mark.nightly
@pytest.mark.parametrize(("gang", "waiting"), [(True, 2), (False, 1)])
async def test_a_real_scheduler_places_a_whole_participant_or_nothing_of_it(
    podgroups, tmp_path, gang, waiting
):
    """The node has room for three pods, and two participants have two pods each: at least one
    participant waits."""
    audit = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "None"}]}
    with played.control_plane([], audit, tmp_path, gangs=True) as cluster:
        session = api_session.ApiSession(await api_session.load_config(cluster.kubeconfig))
        try:
            stage = Stage(session, namespace="ours")
            await stage.open()
            await a_node(session)
            for document in claim("exchange", namespace=stage.namespace):
                kind = document["kind"].lower() + "s"
                path = (
                    stage.path(kind) if "namespace" in document["metadata"] else f"/api/v1/{kind}"
                )
                await session.request("POST", path, document)
            for job in jobs_of(gang):
                made = await session.request("POST", stage.path("jobs"), job)
                group = jobs.build_pod_group(made)
                assert (group is not None) is gang
                if group is not None:
                    await session.request("POST", stage.path("podgroups"), group)
            placed, unplaced = await told_of_all(stage, of=4)
            assert len(unplaced) == waiting
            assert (
                len({pod["metadata"]["labels"]["fedtrain.dev/participant"] for pod in unplaced})
                == 1
            )
            assert len(placed) == 4 - waiting
        finally:
            await session.close()


def jobs_of(gang: bool) -> list[dict]:
    """The Jobs of two participants, as the operator renders them, but without owners."""
    document = with_nodes(2, "north", "south")
    document["spec"] |= {"exchange": {"claimName": "exchange"}, "scheduling": {"gang": gang}}
    found = [
        rendering.job_of(made)
        for made in rendering.workloads(rendering.training_of(document))
        if made.key.role is Role.TRAIN
    ]
    for job in found:
        del job["metadata"]["ownerReferences"]
    return found


async def a_node(session: api_session.ApiSession) -> None:
    """A ready node with room for three pods of one core, and without a kubelet."""
    name, room = {"name": "played"}, {"cpu": "3", "memory": "64Gi", "pods": "30"}
    node = await session.request("POST", "/api/v1/nodes", {"metadata": name})
    node["spec"].pop("taints", None)  # the API server taints every new node, and pods avoid it
    node = await session.request("PUT", "/api/v1/nodes/played", node)
    ready = [{"type": "Ready", "status": "True"}]
    node["status"] = {"allocatable": room, "capacity": room, "conditions": ready}
    await session.request("PUT", "/api/v1/nodes/played/status", node)


async def told_of_all(stage: Stage, of: int) -> tuple[list[dict], list[dict]]:
    """Return (pods with a node, pods for which the scheduler has found no node)."""
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        pods = (await stage.api.request("GET", stage.path("pods")))["items"]
        told = [p for p in pods if p["status"].get("conditions")]
        if len(told) == of:
            placed = [p for p in told if "nodeName" in p["spec"]]
            return placed, [p for p in told if "nodeName" not in p["spec"]]
        await asyncio.sleep(0.2)
    raise AssertionError(
        f"the scheduler has not decided about some of {[p['metadata']['name'] for p in pods]}"
    )
