"""Tests `scheduling.gang`, by which all pods of a participant start together or not at all."""

import asyncio
import time
from datetime import timedelta

import pytest

from benchmarks.operated.world import claim
from devcluster import played
from fedoperator.kube import api_session, errors
from fedoperator.resources import gangs
from fedtrain.contract import Role
from tests.support.controller.harness import ControllerHarness, OperatorCrashed, a_training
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


async def to_training(harness: ControllerHarness) -> None:
    """Reconcile until the participants' Jobs of round 1 exist."""
    for _ in range(5):
        await harness.settle()
        if any("-train-1-" in name for name in await harness.jobs()):
            return
        await harness.succeed_all()
    raise AssertionError(f"no participant was ever invited: {await harness.status()}")


@pytest.fixture
async def served(harness: ControllerHarness) -> bool:
    try:
        await harness.api.request("GET", "/apis/scheduling.k8s.io/v1beta1")
    except errors.Gone:
        return False
    return True


@pytest.fixture
def podgroups(served: bool) -> None:
    if not served:
        pytest.skip("this Kubernetes has no PodGroups; run `make test-weekly PART=newer`")


async def groups(harness: ControllerHarness) -> dict[str, dict]:
    found = await harness.api.request("GET", harness.path("podgroups"))
    return {group["metadata"]["name"]: group for group in found["items"]}


@pytest.mark.release
async def test_every_job_of_several_pods_has_a_podgroup_that_goes_with_it(harness, podgroups):
    await harness.apply(with_nodes(2, "north", "south"))
    await to_training(harness)
    there, jobs = await groups(harness), await harness.jobs()
    assert there.keys() == {NORTH, "digits-train-1-south-1", "digits-init-0-north-1"}
    pod, group = jobs[NORTH]["spec"]["template"]["spec"], there[NORTH]
    assert pod["schedulingGroup"] == {"podGroupName": NORTH}
    assert group["spec"]["schedulingPolicy"] == {"gang": {"minCount": 2}}
    (owner,) = group["metadata"]["ownerReferences"]
    assert (owner["kind"], owner["uid"]) == ("Job", jobs[NORTH]["metadata"]["uid"])


@pytest.mark.release
async def test_a_single_pod_needs_none(harness, podgroups):
    await harness.apply(with_nodes(1, "north"))
    await to_training(harness)
    assert await groups(harness) == {}


@pytest.mark.parametrize("replied", [False, True])
@pytest.mark.release
async def test_a_crash_between_job_and_podgroup_is_repaired_by_the_next_reconcile(
    harness, podgroups, replied
):
    """If the API server's response was lost, the next reconcile finds the existing PodGroup."""
    await harness.apply(with_nodes(2, "north"))
    while NORTH not in await harness.jobs():
        harness.crash_after = harness.writes + 1
        try:
            await harness.reconcile()
        except OperatorCrashed:
            harness.restart()
        if NORTH not in await harness.jobs():
            harness.crash_after = None
            await harness.succeed_all()
    assert NORTH not in await groups(harness)
    harness.crash_after = None
    await harness.settle()
    if replied:
        harness.restart()
        await harness.settle()
    assert NORTH in await groups(harness)
    assert any(v.startswith("GET") and "podgroups" in v for v in harness.attempted) is replied


@pytest.mark.release
async def test_a_podgroup_name_with_another_owner_is_reported_and_retried(harness, podgroups):
    foreign = {
        "metadata": {"name": NORTH},
        "spec": {"schedulingPolicy": {"gang": {"minCount": 1}}},
    }
    await harness.api.request("POST", harness.path("podgroups"), foreign)
    await harness.apply(with_nodes(2, "north"))
    await to_training(harness)
    again = (await harness.reconcile()).wake_at
    assert again is not None
    assert again <= harness.clock() + timedelta(seconds=31)
    asked = harness.attempted[f"POST {harness.path('podgroups')}"]
    await harness.reconcile()
    assert harness.attempted[f"POST {harness.path('podgroups')}"] == asked + 1
    assert [reason for reason, _ in await harness.events()].count("NameTaken") == 1


async def test_without_podgroups_an_event_says_so_and_the_training_continues(harness, served):
    if served:
        pytest.skip("this Kubernetes has PodGroups, unlike conda-forge's")
    await harness.apply(with_nodes(2, "north"))
    await to_training(harness)
    await harness.settle()
    told = [message for reason, message in await harness.events() if reason == "GangUnavailable"]
    assert len(told) == 1
    assert "schedulingGroup" not in (await harness.jobs())[NORTH]["spec"]["template"]["spec"]


@pytest.mark.parametrize(
    ("scheduler", "annotation"),
    [
        ("volcano", "scheduling.volcano.sh/group-min-member"),
        ("kai-scheduler", "kai.scheduler/batch-min-member"),
    ],
)
async def test_another_scheduler_finds_the_size_on_the_job(harness, scheduler, annotation):
    training = with_nodes(2, "north")
    training["spec"]["trainer"]["schedulerName"] = scheduler
    await harness.apply(training)
    await to_training(harness)
    found = await harness.jobs()
    assert found[NORTH]["metadata"]["annotations"][annotation] == "2"
    assert annotation not in found["digits-prepare-0-1"]["metadata"]["annotations"]
    assert "GangUnavailable" not in dict(await harness.events())


@pytest.mark.release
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
            harness = ControllerHarness(session, namespace="ours")
            await harness.open()
            await a_node(session)
            for document in claim("exchange", namespace=harness.namespace):
                kind = document["kind"].lower() + "s"
                path = (
                    harness.path(kind) if "namespace" in document["metadata"] else f"/api/v1/{kind}"
                )
                await session.request("POST", path, document)
            for job in jobs_of(gang):
                made = await session.request("POST", harness.path("jobs"), job)
                group = gangs.build_pod_group(made)
                assert (group is not None) is gang
                if group is not None:
                    await session.request("POST", harness.path("podgroups"), group)
            placed, unplaced = await told_of_all(harness, of=4)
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


async def told_of_all(harness: ControllerHarness, of: int) -> tuple[list[dict], list[dict]]:
    """Return (pods with a node, pods for which the scheduler has found no node)."""
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        pods = (await harness.api.request("GET", harness.path("pods")))["items"]
        told = [p for p in pods if p["status"].get("conditions")]
        if len(told) == of:
            placed = [p for p in told if "nodeName" in p["spec"]]
            return placed, [p for p in told if "nodeName" not in p["spec"]]
        await asyncio.sleep(0.2)
    raise AssertionError(
        f"the scheduler has not decided about some of {[p['metadata']['name'] for p in pods]}"
    )
