"""With `site.resident`, one Job does many tasks, and each is still checked and charged once.

The test plays the Job's pod with the library's own client and ledger code.
"""

import asyncio
import functools
import os
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from benchmarks.harness.coordinator import receipt_of
from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.client.kube import ApiError, KubeClient
from fedoperator.owner.cluster_site import ClusterSite
from fedoperator.protocol.offers import Offer
from fedoperator.resources.labels import RESIDENT_LABEL
from fedoperator.sites.agent import actions
from fedoperator.sites.records.consent import specs
from fedoperator.sites.records.ledger.location import Location
from fedtrain import contract
from fedtrain.hub.resident_client import ResidentClient
from fedtrain.privacy import budget, ledger
from tests.support.controller.harness import Object
from tests.support.sites.cluster_agent import (
    IMAGE,
    NAME,
    TRAIN,
    UPDATE,
    ClusterAgent,
    agent,
    coordinator,
    has_ended,
    working,
)
from tests.support.sites.cluster_gateway import until
from tests.support.sites.privacy_limits import BUDGET, privacy

__all__ = ["agent", "coordinator"]

pytestmark = [pytest.mark.apiserver, pytest.mark.linux]


class Pod:
    """The pod of a Job. Like a kubelet, it resolves the `subPath` of its ledger only once."""

    def __init__(self, agent: ClusterAgent, job: Object) -> None:
        (container,) = job["spec"]["template"]["spec"]["containers"]
        env = {one["name"]: one.get("value") for one in container["env"]}
        mounts = {one["mountPath"]: one.get("subPath") for one in container["volumeMounts"]}
        self.uid = job["metadata"]["uid"]
        self.updates = agent.claim / mounts[f"{contract.MOUNT}/updates/north"]
        self._mount = os.open(agent.claim / mounts[contract.LEDGER_MOUNT], os.O_RDONLY)
        part = Path(env[contract.LEDGER_ENV]).relative_to(contract.LEDGER_MOUNT)
        self.ledger = Path(f"/proc/self/fd/{self._mount}", part)
        token = self.updates / contract.HUB_FILE
        self.hub = ResidentClient(env[contract.HUB_ENV], "north", self.uid, token)

    async def begin(self, offer: Offer) -> None:
        assert await asyncio.wait_for(asyncio.to_thread(self.hub.next_task), 60) == offer.task
        self.hub.report_ready(offer.task)

    def charge(self, offer: Offer) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(contract.LEDGER_ENV, str(self.ledger))
            budget.announce_charges(offer.task)
            attempt = budget.AttemptBudget(offer.task, None)
            line = attempt.spend(attempt.plan(2000, 64, 1))
            attempt.confirm(line, line.steps)

    def publish(self, offer: Offer) -> None:
        staged = self.updates / str(offer.task.round) / "staged"
        staged.mkdir(parents=True)
        (staged / "update.safetensors").write_bytes(UPDATE)
        (staged / "receipt.json").write_text(receipt_of(offer, len(UPDATE)))
        staged.rename(staged.with_name(str(offer.task.attempt)))
        self.hub.report_done(offer.task, {})

    def close(self) -> None:
        self.hub.on_message(b'{"end": 1}')  # ends a `begin` that still waits
        self.hub.close()
        os.close(self._mount)


class Site:
    """A site with a limit, whose resident pod has done round 1 of a private training."""

    pod: Pod

    def __init__(self, agent: ClusterAgent) -> None:
        self.agent, self.model = agent, agent.coordinator.model()
        self.owned = ClusterSite(KubeClient(agent.harness.namespace, agent.admin))

    def offer(self, number: int, **changes: Any) -> Offer:
        given = {"image": IMAGE, "resident": True, **changes}
        return self.agent.coordinator.offer("north", self.model, number=number, **given)

    def limit(self, epsilon: float) -> None:
        privacy("limit", epsilon, "--folder", self.agent.claim / "scratch")

    async def allow(self) -> None:
        await until(lambda: self.agent.is_in("Asked"))
        spec = specs.allow_spec(self.owned.read(NAME), datetime(2999, 1, 1, tzinfo=UTC))
        give = SiteSettings.model_validate({"scratch": {"claimName": "ours"}})
        self.owned.save(NAME, spec.model_copy(update={"give": give}))
        self.owned.read(NAME)

    def refuse(self) -> None:
        """Withdraw the consent as it was read in `allow`, before the agent counted the tasks."""
        self.owned.save(NAME, ConsentSpec(refuse=self.agent.coordinator.uid))

    async def train(self, offer: Offer) -> None:
        await self.pod.begin(offer)
        self.pod.charge(offer)
        self.pod.publish(offer)
        await self.agent.told(offer, "Succeeded")

    async def has_noted_beginning(self) -> bool:
        notes = (self.agent.claim / "resident").glob("*.json")
        return any('"hasBegun": true' in path.read_text() for path in notes)

    @property
    def charged(self) -> list[int]:
        """The round of each line in the site's own ledger."""
        known = ledger.read(Location(self.agent.claim).folder)
        return [line.round for part in known.site for line in part.lines]


@pytest.fixture
async def site(harness, kubectl, coordinator, tmp_path, monkeypatch) -> AsyncIterator[Site]:
    budgeted = functools.partial(contract.ParticipantTask, budget=BUDGET)
    monkeypatch.setattr("benchmarks.harness.coordinator.ParticipantTask", budgeted)
    options = {"resident": "10m", "hub-port": 0}
    async with working(harness, coordinator, kubectl.kubeconfig, tmp_path, **options) as started:
        made = Site(started)
        made.limit(5)
        first = made.offer(1)
        await made.allow()
        made.pod = Pod(started, await until(started.job))
        try:
            await harness.mark_ready(TRAIN)
            await made.train(first)
            yield made
        finally:
            made.pod.close()
            started.kill()


@pytest.mark.promise
async def test_each_task_in_the_same_pod_is_checked_against_consent_and_ledger(site):
    agent, pod = site.agent, site.pod
    assert (await agent.consent())["status"]["resident"] == "10m"
    # What a script writes between tasks reaches neither the ledger nor its next copy.
    (pod.ledger / ledger.FOLDER / ledger.LEDGER_FILE).unlink()
    await site.train(site.offer(2))
    assert [line.round for line in ledger.read(pod.ledger).lines] == site.charged == [1, 2]

    uncharged = site.offer(3)
    await pod.begin(uncharged)
    pod.publish(uncharged)
    await agent.told(uncharged, "LedgerBypassed")
    assert not (agent.coordinator.root / uncharged.task.output).exists()

    uncovered = site.offer(4, args=["--again"])
    await agent.told(uncovered, "ConsentMissing")
    agent.coordinator.withdraw(uncovered)

    # The pod's next task is this one, and the owner lowers the limit after it has been charged.
    late = site.offer(5)
    await pod.begin(late)
    pod.charge(late)
    site.limit(0.01)
    pod.publish(late)
    await agent.told(late, contract.BUDGET_SPENT)
    assert not (agent.coordinator.root / late.task.output).exists()
    assert site.charged == [1, 2]
    assert {job["metadata"]["uid"] for job in (await agent.harness.jobs()).values()} <= {pod.uid}


@pytest.mark.promise
async def test_a_withdrawal_stops_a_waiting_pod_without_the_gateway(site):
    site.agent.coordinator.kill()
    site.refuse()
    await until(lambda: has_ended(site.agent))


@pytest.mark.promise
async def test_a_withdrawal_stops_a_working_pod_and_its_last_step_is_charged(site):
    agent, harness, second = site.agent, site.agent.harness, site.offer(2)
    name = await harness.pod(TRAIN, "Running", None)
    await site.pod.begin(second)
    site.refuse()
    await until(lambda: has_ended(agent))
    await agent.told(second, "Failed")
    site.pod.charge(second)  # the pod outlives its Job by the grace period
    await harness.delete("pods", name)

    async def is_tidy() -> bool:
        return not list((agent.claim / "ledger-copies").iterdir())

    await until(is_tidy)
    assert site.charged == [1, 2]


@pytest.mark.promise
async def test_a_task_outlives_its_agent_and_is_charged_once(site):
    agent, second = site.agent, site.offer(2)
    await site.pod.begin(second)
    await until(site.has_noted_beginning)
    agent.kill()
    agent.options = {}  # even if the owner no longer wants resident pods
    (agent.folder / "agent.log").unlink()
    agent.start()
    await until(agent.has_connected, 90)
    assert (await agent.job())["metadata"]["uid"] == site.pod.uid
    site.pod.charge(second)
    site.pod.publish(second)
    await agent.told(second, "Succeeded")
    assert site.charged == [1, 2]
    await until(lambda: has_ended(agent))

    third = site.offer(3)
    job = await until(lambda: agent.job(third.workload_name))
    assert RESIDENT_LABEL not in job["metadata"]["labels"]
    assert list(await agent.harness.jobs()) == [third.workload_name]


@pytest.mark.release
async def test_a_failed_pod_keeps_its_log_and_the_next_attempt_gets_a_new_one(site):
    agent, second = site.agent, site.offer(2)
    await site.pod.begin(second)
    await until(site.has_noted_beginning)
    site.pod.charge(second)
    await agent.harness.fail(TRAIN, 1, "ScriptFailed", "patient Ada is missing")
    assert "Ada" not in (await agent.told(second, "ScriptFailed")).message
    assert site.charged == [1, 2]
    again = site.offer(2, attempt=2)
    await until(lambda: agent.job(again.workload_name))
    assert not await has_ended(agent)
    for offer in (second, again):  # the training ends
        agent.coordinator.withdraw(offer)
    await until(lambda: is_gone(agent, again))
    await agent.told(site.offer(3, args=["--again"]), "ConsentMissing")
    assert not await has_ended(agent)


async def is_gone(agent, offer) -> bool:
    job = await agent.job(offer.workload_name)
    return job is None or "deletionTimestamp" in job["metadata"]


@pytest.mark.promise
async def test_a_task_that_waits_for_the_pod_starts_with_the_owners_newest_answer(site):
    agent, second = site.agent, site.offer(2)
    await site.pod.begin(second)
    waiting = site.offer(2, role=contract.Role.EVALUATE)
    await agent.told(waiting, "Queued")
    spec = site.owned.read(NAME).spec
    # A setting about the data would stop both tasks, so that none would wait any more.
    trainer = spec.give.trainer.replace(node_selector={"pool": "new"})
    site.owned.save(NAME, spec.replace(give=spec.give.replace(trainer=trainer)))
    await asyncio.sleep(2 * actions.POLL_INTERVAL)  # the agent reads the answer
    site.pod.charge(second)
    site.pod.publish(second)
    await agent.told(second, "Succeeded")
    job = await until(lambda: agent.job(waiting.workload_name))
    assert job["spec"]["template"]["spec"].get("nodeSelector") == {"pool": "new"}


@pytest.mark.release
async def test_a_result_that_cannot_be_recorded_waits_for_the_disk(site):
    agent, second = site.agent, site.offer(2)
    await site.pod.begin(second)
    (obstacle := agent.claim / "children" / second.id).touch()
    site.pod.charge(second)
    site.pod.publish(second)

    async def has_complained() -> bool:
        return "cannot record" in (agent.folder / "agent.log").read_text()

    await until(has_complained)
    obstacle.unlink()
    await agent.told(second, "Succeeded")


@pytest.mark.promise
async def test_an_answer_is_not_saved_if_the_request_has_changed_since_it_was_read(agent):
    site = Site(agent)
    site.offer(1)
    await until(lambda: agent.is_in("Asked"))
    spec = specs.allow_spec(site.owned.read(NAME), datetime(2999, 1, 1, tzinfo=UTC))
    site.offer(2, args=["--again"])

    async def has_changed() -> bool:
        return "--again" in str((await agent.consent())["status"]["asked"])

    await until(has_changed)
    with pytest.raises(ApiError, match="409"):
        site.owned.save(NAME, spec)


@pytest.mark.promise
async def test_without_the_owners_value_a_resident_training_gets_pods_for_each_task(agent):
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE, resident=True)
    await agent.allow(offer)
    template = (await until(agent.job))["spec"]["template"]
    assert RESIDENT_LABEL not in template["metadata"]["labels"]
    assert contract.HUB_ENV not in {one["name"] for one in template["spec"]["containers"][0]["env"]}
    assert "resident" not in (await agent.consent())["status"]
