"""On a cluster, the gateway announces the FederatedTrainings that it reads from the API server."""

import asyncio
from typing import Any

import pytest

from benchmarks.harness.coordinator import global_model
from fedoperator.protocol.listing import Listing
from fedoperator.protocol.notices import parse_notices
from fedtrain import contract
from tests.support.controller import rbac
from tests.support.controller.harness import with_sites
from tests.support.sites.cluster_gateway import ClusterGateway, account, gateway, offered, until
from tests.support.tiers import for_release

__all__ = ["account", "gateway"]  # fixtures

pytestmark = pytest.mark.apiserver


async def wait_for_notices(gateway: ClusterGateway, *states: tuple[str, str]) -> Any:
    """Wait until north's notices have these phases and reasons to withhold the model."""

    async def find() -> Any:
        if await asyncio.to_thread(gateway.work, "north") is None:
            return None
        notices, problems = parse_notices(gateway.ask("north", "GET", "offers").json)
        assert problems == []
        found = notices is not None and [(one.phase, one.withheld) for one in notices.values()]
        return found == list(states) and [notices]

    return (await until(find))[0]


@for_release
async def test_a_site_is_asked_while_another_participant_makes_the_initial_model(harness, gateway):
    training = with_sites("north", others=("south",), rounds=1)
    training["spec"]["participants"].reverse()
    await harness.apply(training)
    await harness.settle()
    await wait_for_notices(gateway, ((await harness.training())["status"]["phase"], ""))
    listing = Listing.from_document(gateway.ask("north", "GET", "offers").json)
    ((name, request),) = listing.requests.items()
    assert (listing.tasks, request.offer.task.participant) == ({}, "north")
    assert gateway.ask("north", "POST", "offers", name, json={"state": "Pending"}).status == 204

    async def has_answer() -> bool:
        trainings = (await gateway.site("north")).get("trainings", ())
        return [one["consents"] for one in trainings] == [{"north": "Given"}]

    await until(has_answer)


@for_release
async def test_a_site_hears_of_the_suspension_the_final_model_and_the_deletion(harness, gateway):
    await harness.apply(with_sites("north", others=("south",), rounds=1, suspend=True))
    await harness.settle()
    (uid,) = await wait_for_notices(gateway, ("Suspended", ""))

    folder = contract.training_folder("digits", uid)
    options = {"strategy": "FedAdam", "state": 10, "contributors": ["north"]}
    model = global_model(gateway.exchange / folder, uid, 1, **options)
    path = f"{folder}/{model.path}/{contract.MODEL_FILE}"
    training = await harness.training()
    training["status"] |= {
        "phase": "Succeeded",
        "globalModel": {"round": 1, "path": path, "digest": model.digest},
    }
    await harness.api.request(
        "PUT", harness.path("federatedtrainings", "digits", "status"), training
    )
    result = (await wait_for_notices(gateway, ("Succeeded", "")))[uid].result
    assert result.digest == contract.split_digest(model.digest)[0]
    route = "trainings", uid, "result"
    answer = gateway.ask("north", "GET", *route, contract.MODEL_FILE)
    assert answer.data == (gateway.exchange / path).read_bytes()
    assert gateway.ask("north", "POST", *route, json={"digest": result.digest}).status == 204

    await harness.edit(shareResult=False)
    await wait_for_notices(gateway, ("Succeeded", "NotShared"))
    assert gateway.ask("north", "GET", *route, contract.MODEL_FILE).status == 410

    await harness.delete("federatedtrainings", "digits")
    await wait_for_notices(gateway)


@for_release
async def test_sites_still_get_work_if_the_gateway_may_not_read_trainings(
    harness, kubectl, tmp_path
):
    granted = [rule for rule in rbac.GATEWAY if rule[1] != "federatedtrainings"]
    kubeconfig, admin = tmp_path / "kubeconfig", kubectl.kubeconfig.read_text()
    kubeconfig.write_text(await rbac.account(harness, admin, "gateway", granted))
    older = ClusterGateway(harness, kubeconfig, tmp_path)

    async def has_warned() -> bool:
        return "list and watch federatedtrainings" in older.log.read_text()

    try:
        await older.know("north")
        await until(has_warned)
        await harness.apply(with_sites("north", rounds=1))
        await harness.settle()
        await harness.succeed_all()
        await harness.settle()
        await offered(older, "digits-init-0-north-1")
        assert "trainings" not in older.ask("north", "GET", "offers").json
    finally:
        older.kill()
        older.pool.clear()
