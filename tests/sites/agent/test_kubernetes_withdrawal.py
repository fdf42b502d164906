"""A restarted agent needs no gateway to end the Jobs that the owner no longer allows."""

import json
from datetime import UTC, datetime

import pytest

from benchmarks.harness.coordinator import coordinating
from fedoperator.api.consent import PLURAL, ConsentSpec
from fedoperator.client.kube import KubeClient
from fedoperator.owner.cluster_site import ClusterSite
from fedoperator.resources.labels import OFFER_ANNOTATION
from fedoperator.resources.metadata import is_deleting
from fedoperator.sites.records.consent.revisions import read_metadata
from tests.support.sites.cluster_agent import (
    IMAGE,
    NAME,
    TRAIN,
    ClusterAgent,
    has_ended,
    withdraw,
    working,
)
from tests.support.sites.cluster_gateway import until
from tests.support.tiers import for_release

pytestmark = [pytest.mark.apiserver, pytest.mark.promise]


async def change_consent(agent: ClusterAgent, how: str) -> None:
    owned = ClusterSite(KubeClient(agent.harness.namespace, agent.admin))
    consent = owned.read(NAME)
    if how == "delete":
        await withdraw(agent)
    elif how == "refuse":
        owned.save(NAME, ConsentSpec(refuse=consent.spec.allow.training))
    else:
        past = datetime(2020, 1, 1, tzinfo=UTC)
        changes = {"until": past} if how == "until" else {"roles": ["Evaluate"]}
        allow = consent.spec.allow.model_copy(update=changes)
        owned.save(NAME, consent.spec.model_copy(update={"allow": allow}))


async def remove_offer(agent: ClusterAgent) -> None:
    """Make the Job look like one of version 0.1.0, which did not store the offer."""
    job = await agent.job()
    assert json.loads(job["metadata"]["annotations"].pop(OFFER_ANNOTATION))["version"] == 1
    await agent.harness.api.request("PUT", agent.harness.path("jobs", TRAIN), job)


async def test_a_restarted_agent_notices_a_withdrawal_that_was_taken_back(
    harness, kubectl, tmp_path
):
    with coordinating(tmp_path / "run") as coordinator:
        coordinator.know("north")
        async with working(harness, coordinator, kubectl.kubeconfig, tmp_path) as agent:
            await agent.allow(coordinator.offer("north", coordinator.model(), image=IMAGE))
            await until(agent.job)
            first = (await agent.job())["metadata"]["uid"]
            agent.kill()
            server = KubeClient(harness.namespace, agent.admin)
            owned, path = ClusterSite(server), server.resource_path(PLURAL, NAME)
            spec, before = owned.read(NAME).spec, read_metadata(server.read(path)["metadata"])
            for year in (2090, 2091):  # renewals leave no trace
                owned.read(NAME)
                allow = spec.allow.replace(until=datetime(year, 1, 1, tzinfo=UTC))
                owned.save(NAME, spec.replace(allow=allow))
            assert read_metadata(server.read(path)["metadata"]) == before

            for answer in (None, server.read(path)["spec"]["allow"]):  # as kubectl does it
                server.merge_patch(path, {"spec": {"allow": answer}})
            agent.start()

            async def is_discarded() -> bool:
                job = await agent.job()
                return job is None or job["metadata"]["uid"] != first or is_deleting(job)

            try:
                await until(is_discarded, 90)
            finally:
                agent.kill()


@pytest.mark.parametrize(
    ("how", "version", "gateway"),
    [
        ("roles", "0.2.0", "away"),
        ("until", "0.1.0", "revokes"),
        *(
            pytest.param(h, "0.2.0", "revokes", marks=for_release)
            for h in ("refuse", "delete", "until")
        ),
        *(pytest.param(h, "0.1.0", "away", marks=for_release) for h in ("refuse", "delete")),
    ],
)
async def test_a_restarted_agent_keeps_a_job_only_while_it_is_allowed(
    harness, kubectl, tmp_path, how, version, gateway
):
    with coordinating(tmp_path / "run") as coordinator:
        coordinator.know("north")
        async with working(harness, coordinator, kubectl.kubeconfig, tmp_path) as agent:
            try:
                await agent.allow(coordinator.offer("north", coordinator.model(), image=IMAGE))
                await until(agent.job)
                agent.kill()
                if version == "0.1.0":
                    await remove_offer(agent)
                coordinator.kill()
                if gateway == "revokes":
                    coordinator.know(forget="north")
                    coordinator.start()
                agent.start()
                if gateway == "away":
                    coordinator.listening.close()

                async def has_tried() -> bool:
                    return "; retrying" in (tmp_path / "agent.log").read_text()

                await until(has_tried, 90)
                assert await agent.job() is not None
                await change_consent(agent, how)
                await until(lambda: has_ended(agent))
            finally:
                agent.kill()
