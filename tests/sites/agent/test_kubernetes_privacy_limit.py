"""The agent of a site on a cluster holds the owner's privacy limit, whatever image trains."""

import functools
from datetime import UTC, datetime

import pytest

from fedoperator.api.consent_settings import SiteSettings
from fedoperator.cli import main
from fedoperator.client.kube import KubeClient
from fedoperator.owner.cluster_site import ClusterSite
from fedoperator.sites.records.consent import specs
from fedtrain.contract import ParticipantTask
from tests.support.sites.cluster_agent import IMAGE, NAME, TRAIN, agent, coordinator
from tests.support.sites.cluster_gateway import until

__all__ = ["agent", "coordinator"]

pytestmark = [pytest.mark.apiserver, pytest.mark.promise]


async def test_work_needs_a_budget_and_an_update_needs_its_line_in_the_sites_ledger(
    agent, monkeypatch
):
    assert main.main(["privacy", "limit", "5", "--folder", str(agent.claim / "scratch")]) == 0
    model = agent.coordinator.model()
    unbounded = agent.coordinator.offer("north", model, image=IMAGE)
    await agent.allow(unbounded)
    await agent.told(unbounded, "SiteNotReady")
    assert "0.00 of 5" in (await agent.consent())["status"]["ledgers"]["default"]

    owned = ClusterSite(KubeClient(agent.harness.namespace, agent.admin))
    spec = specs.allow_spec(owned.read(NAME), datetime(2999, 1, 1, tzinfo=UTC))
    give = SiteSettings.model_validate({"scratch": {"claimName": "ours"}})
    owned.save(NAME, spec.model_copy(update={"give": give}))
    budgeted = functools.partial(ParticipantTask, budget={"epsilon": 3, "delta": 1e-5, "rounds": 1})
    monkeypatch.setattr("benchmarks.harness.coordinator.ParticipantTask", budgeted)
    offer = agent.coordinator.offer("north", model, attempt=2, image=IMAGE)
    await until(lambda: agent.job(offer.workload_name))
    assert await agent.job(TRAIN) is None

    # Like an image of version 0.1.0, these pods publish without writing to the site's ledger.
    await agent.harness.mark_ready(offer.workload_name)
    await agent.train(offer)
    await agent.told(offer, "LedgerBypassed")
    assert not (agent.coordinator.root / offer.task.output).exists()
