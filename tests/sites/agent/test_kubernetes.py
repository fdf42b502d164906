"""Runs the agent of a site on a cluster with exactly the permissions that it needs, and a real
gateway.

The tests act as the owner of the data, and as the Job controller of the site's cluster."""

import signal
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from devcluster import played
from fedoperator.api import API_VERSION
from fedoperator.client.kube import KubeClient
from fedoperator.kube import errors
from fedoperator.kube.api_session import ApiSession, load_config
from fedoperator.owner import allowlist_sync
from fedoperator.protocol.offers import Offer
from fedoperator.sites.agent import steps
from tests.support.controller.harness import ControllerHarness
from tests.support.kubectl import installed
from tests.support.sites.cluster_agent import (
    IMAGE,
    NAME,
    TRAIN,
    UPDATE,
    agent,
    coordinator,
    has_ended,
    withdraw,
    working,
)
from tests.support.sites.cluster_gateway import until
from tests.support.tiers import for_release, some

__all__ = ["agent", "coordinator"]  # fixtures

pytestmark = pytest.mark.apiserver


@pytest.mark.promise
@pytest.mark.real_python  # it measures the agent's memory
async def test_the_owner_allows_a_request_and_the_update_reaches_the_coordinator(agent):
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    missing = await agent.told(offer, "ConsentMissing")
    assert missing.message == "the data owner has not answered this request"
    await until(lambda: agent.is_in("Asked"))
    made = await agent.consent()
    assert "spec" not in made
    assert made["status"]["context"].pop("network")["verdict"] == "NotChecked"
    names = ("canSetPerson", "canSetLiveLoss", "canSetEncoding", "canKeepRequest")
    abilities = dict.fromkeys((*names, "canSetFile", "canNameAuthor"), True)
    assert made["status"]["context"] == {"coordinator": agent.coordinator.url, **abilities}
    assert await agent.harness.jobs() == {}

    await agent.allow(offer)
    job = await until(agent.job)
    (owner,) = job["metadata"]["ownerReferences"]
    assert (owner["apiVersion"], owner["kind"]) == (made["apiVersion"], "FederatedConsent")
    assert owner["name"] == NAME
    assert owner["uid"] == made["metadata"]["uid"]
    await agent.harness.mark_ready(TRAIN)
    await agent.told(offer, "Ready")
    await agent.train(offer)
    await agent.told(offer, "Succeeded")
    published = agent.coordinator.root / offer.task.output
    assert (published / "update.safetensors").read_bytes() == UPDATE

    async def sent() -> Any:
        return (await agent.consent())["status"].get("sent", {}).get("updates")

    assert await until(sent) == 1
    assert agent.peak < 150 * 2**20
    agent.process.terminate()
    assert agent.process.wait(timeout=30) == 0


@pytest.mark.promise
async def test_a_deleted_consent_ends_the_work_and_nothing_is_sent(agent):
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    await until(lambda: agent.is_in("Asked"))
    before = (await agent.consent())["metadata"]["uid"]
    await agent.allow(offer)
    await until(agent.job)
    await agent.harness.mark_ready(TRAIN)
    await agent.told(offer, "Ready")
    await withdraw(agent)
    await agent.told(offer, "ConsentWithdrawn")
    await until(lambda: has_ended(agent))
    await until(lambda: agent.is_in("Asked"))
    assert (await agent.consent())["metadata"]["uid"] != before
    assert not list(agent.coordinator.root.glob("updates/north/*"))


# A quicker test only checks that the consent owns the Job, which Kubernetes therefore deletes.
@for_release
async def test_a_deleted_consent_ends_its_jobs_although_the_agent_is_dead(coordinator, tmp_path):
    audit = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "None"}]}
    with played.control_plane([], audit, tmp_path) as cluster:
        installed(cluster.kubeconfig)
        session = ApiSession(await load_config(cluster.kubeconfig))
        harness = ControllerHarness(session)
        await harness.open()
        async with working(harness, coordinator, cluster.kubeconfig, tmp_path) as agent:
            await agent.allow(coordinator.offer("north", coordinator.model(), image=IMAGE))
            await until(agent.job)
            agent.kill()
            await withdraw(agent)
            # The garbage collector looks for new kinds of owners every 30 s.
            await until(lambda: has_ended(agent), 90)
        await session.close()


async def test_the_api_server_explains_why_a_repository_has_no_tag(harness):
    consent = {
        "apiVersion": API_VERSION,
        "kind": "FederatedConsent",
        "metadata": {"name": NAME},
        "spec": {"give": {"trainer": {"imageRepository": "a.io/b:v1"}}},
    }
    with pytest.raises(errors.RequestRejected, match="without a tag or digest"):
        await harness.api.request("POST", harness.path("federatedconsents"), consent)


async def copy(harness: ControllerHarness, name: str) -> None:
    """Copy a Job as users do who search for a fault: once with labels and annotations, and once
    with labels only.
    """
    job = (await harness.jobs())[name]
    labels, annotations = (job["metadata"][part] for part in ("labels", "annotations"))
    pod = {"restartPolicy": "Never", "containers": [{"name": "x", "image": "x"}]}
    for number, kept in enumerate((annotations, {})):
        metadata = {"name": f"copy-{number}", "labels": labels, "annotations": kept}
        document = {"metadata": metadata, "spec": {"template": {"spec": pod}}}
        await harness.api.request("POST", harness.path("jobs"), document)


@pytest.mark.promise
async def test_a_changed_request_needs_new_consent(agent):
    model = agent.coordinator.model()
    offer = agent.coordinator.offer("north", model, image=IMAGE)
    await agent.allow(offer)
    await until(agent.job)
    await copy(agent.harness, TRAIN)
    changed = agent.coordinator.offer("north", model, number=2, image=IMAGE, args=["--all"])
    said = await agent.told(changed, "ConsentMissing")
    assert said.message == 'args: the request has ["--all"], but the consent allows []'
    assert (await agent.consent())["status"]["refusals"] == [said.message]
    assert await agent.job(changed.workload_name) is None
    await agent.allow(changed)
    job = await until(lambda: agent.job(changed.workload_name))
    assert job["spec"]["template"]["spec"]["containers"][0]["args"] == ["--all"]


@pytest.mark.promise
async def test_an_image_needs_a_digest(agent):
    model = agent.coordinator.model()
    without = agent.coordinator.offer("north", model, number=2)
    said = "image: the request has none, but this site runs containers"
    await agent.allow(without)

    async def is_refused(offer: Offer, sentence: str) -> bool:
        progress = agent.coordinator.progress(offer)
        return progress is not None and sentence in progress.message

    await until(lambda: is_refused(without, said))


@pytest.mark.promise
async def test_work_waits_for_the_allowlist_but_does_not_end_without_it(agent):
    model = agent.coordinator.model()
    first = agent.coordinator.offer("north", model, image=IMAGE)
    await agent.allow(first)
    await until(agent.job)
    await agent.harness.mark_ready(TRAIN)
    await agent.told(first, "Ready")
    await agent.harness.delete("federatedallowlists", "fedtrain-allowed")
    await until(lambda: agent.is_in("Asked"))
    second = agent.coordinator.offer("north", model, number=2, image=IMAGE)
    told, namespace = await agent.told(second, steps.SITE_NOT_READY), agent.harness.namespace
    assert "allowlist" in told.message
    assert namespace not in told.message
    refusals = (await agent.consent())["status"]["refusals"]
    assert f"run `fedtrain allowlist -n {namespace}`" in refusals
    assert list(await agent.harness.jobs()) == [TRAIN]
    allowlist_sync.update(KubeClient(agent.harness.namespace, agent.admin))
    await until(lambda: agent.job(second.workload_name))


@pytest.mark.promise
@pytest.mark.parametrize("cures", [False, pytest.param(True, marks=pytest.mark.release)])
async def test_only_the_owner_sees_why_a_job_is_refused_and_only_until_the_cure(agent, cures):
    async def read_waiting() -> Any:
        return (await agent.consent())["status"].get("waiting")

    async def is_cured() -> bool:
        return not await read_waiting()

    harness, none = agent.harness, {"count/jobs.batch": "0"}
    quota = {"metadata": {"name": "none"}, "spec": {"hard": none}}
    quota = await harness.api.request("POST", harness.path("resourcequotas"), quota)
    quota["status"] = {"hard": none, "used": none}
    await harness.api.request("PUT", harness.path("resourcequotas", "none", "status"), quota)
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    await agent.allow(offer)
    assert "quota" not in (await agent.told(offer, "JobRefused")).message
    waiting = await until(read_waiting)
    assert waiting.startswith("JobRefused: ")
    assert "exceeded quota" in waiting
    assert "spec.give.trainer" in waiting

    if cures:
        await harness.delete("resourcequotas", "none")
        await until(agent.job, 90)  # the agent tries every 30 s
        await until(is_cured)


@pytest.mark.promise
async def test_the_message_of_a_failed_pod_stays_at_the_site(agent):
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    await agent.allow(offer)
    await until(agent.job)
    await agent.harness.fail(TRAIN, 65, "NoSamples", "patient Ada is missing")
    failed = await agent.told(offer, "Failed")
    assert (failed.reason, failed.exit) == ("NoSamples", 65)
    assert failed.message == "see the site's log for details"
    assert "patient Ada is missing" in (agent.folder / "agent.log").read_text()


@pytest.mark.release
@pytest.mark.parametrize("writes", some(range(1, 12), of=11))
async def test_killed_after_any_write_the_next_agent_continues(agent, writes):
    agent.kill()
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    agent.start(dies_after=writes)
    first = agent.process

    async def alive_until(holds: Callable[[], Awaitable[Any]]) -> Any:
        """Wait until `holds` returns a true value; if the first agent dies, start a new agent."""

        async def looked() -> Any:
            if agent.process is first and first.poll() is not None:
                agent.start()
            return await holds()

        return await until(looked, 90)

    async def is_over() -> bool:
        progress = agent.coordinator.progress(offer)
        return progress is not None and progress.state == "Succeeded"

    async def has_died() -> bool:
        return first.poll() == -signal.SIGKILL

    await alive_until(lambda: agent.is_in("Asked"))
    await agent.allow(offer)
    job = await alive_until(agent.job)
    await agent.harness.mark_ready(TRAIN)
    await agent.train(offer)
    await alive_until(is_over)
    assert (await agent.job())["metadata"]["uid"] == job["metadata"]["uid"]
    assert (agent.coordinator.root / offer.task.output / "update.safetensors").exists()
    await until(has_died)
