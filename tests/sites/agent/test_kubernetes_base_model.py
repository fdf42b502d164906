"""A cluster's gateway sends a fetched base model, and the agent on a site's cluster mounts it."""

from pathlib import Path

import pytest

from benchmarks.harness.coordinator import base_model
from fedoperator.sites.records import base_cache
from fedtrain import contract
from tests.support.controller.harness import with_sites
from tests.support.sites.base_model_files import FILES, read_files
from tests.support.sites.cluster_agent import IMAGE, agent, coordinator
from tests.support.sites.cluster_gateway import account, gateway, offered, until

__all__ = ["account", "agent", "coordinator", "gateway"]

pytestmark = [pytest.mark.apiserver]


async def test_the_gateway_offers_and_sends_the_model_that_the_cluster_has_fetched(
    harness, gateway
):
    await harness.apply(with_sites("north", rounds=1, model={"base": {"hub": "org/tiny"}}))
    await harness.settle()
    await harness.succeed_all()  # the task that prepares the exchange
    await harness.settle()
    ((name, job),) = ((n, j) for n, j in (await harness.jobs()).items() if "-fetch-" in n)
    folder = contract.training_folder("digits", job["metadata"]["ownerReferences"][0]["uid"])
    base = base_model(gateway.exchange / folder / contract.BASE_FOLDER, FILES)
    await harness.succeed(name, {"commit": base.commit, "digest": base.digest})
    await harness.settle()
    offer = await offered(gateway, "digits-init-0-north-1")
    assert offer.base == base
    for file, content in FILES.items():
        assert gateway.ask("north", "GET", "offers", offer.id, "base", file).data == content


@pytest.mark.promise
async def test_the_agent_downloads_the_model_and_its_job_mounts_only_that(agent):
    base = agent.coordinator.base(FILES)
    offer = agent.coordinator.offer("north", agent.coordinator.model(), base=base, image=IMAGE)
    await agent.allow(offer)
    (container,) = (await until(agent.job))["spec"]["template"]["spec"]["containers"]
    variables = {one["name"]: one.get("value") for one in container["env"]}
    mounts = {mount["mountPath"]: mount for mount in container["volumeMounts"]}
    mount = mounts[variables[contract.BASE_ENV]]
    assert (mount["subPath"], mount["readOnly"]) == (base_cache.subpath(base.digest), True)
    assert read_files(Path(agent.claim, mount["subPath"])) == FILES
    assert variables[contract.BASE_REVISION_ENV] == base.commit
    assert (await agent.consent())["spec"]["allow"]["base"] == base.to_dict()
