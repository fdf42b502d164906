"""The agent of a site on a cluster stores the final model on its claim."""

import pytest
from safetensors.numpy import load_file

from fedoperator.protocol.notices import ResultReport
from fedoperator.sites.records.results import final_models
from tests.support.sites.cluster_agent import IMAGE, agent, coordinator
from tests.support.sites.cluster_gateway import until
from tests.support.tiers import for_release

__all__ = ["agent", "coordinator"]  # fixtures

pytestmark = pytest.mark.apiserver


@for_release
async def test_a_site_that_took_part_gets_the_model(agent):
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    await agent.allow(offer)
    await until(agent.job)
    await agent.train(offer)
    await agent.told(offer, "Succeeded")
    model = agent.coordinator.model(2, 500, strategy="FedAvg", contributors=["north"])
    agent.coordinator.announce("north", phase="Succeeded", model=model)

    async def read_report():
        return agent.coordinator.confirmation("north").result

    assert await until(read_report) == ResultReport(digest=model.digest)
    (result,) = final_models.list_results(agent.claim)
    assert load_file(result / "model.safetensors")["w"].shape == (500,)
    assert "digits has succeeded after 2 rounds" in (agent.folder / "agent.log").read_text()
