"""Runs the gateway of a cluster with exactly the permissions that it needs.

The tests act as the agent of a site, and send real requests."""

import asyncio
import json
import os
import random
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import urllib3

from devcluster.ports import free_ports
from fedoperator.objects.labels import ATTEMPT_LABEL, MANAGER, OFFER
from fedoperator.objects.remote import Offer, Progress
from fedoperator.objects.reported import progress_of
from fedoperator.sites import keys
from fedoperator.sites.pieces import Piece, missing
from generate import metrics
from tests.cluster import rbac
from tests.cluster.stage import Object, Stage, told, with_sites
from tests.support.coordinator import PATHS, global_model
from tests.support.gateways import GatewayProcess, receipt_of

pytestmark = pytest.mark.apiserver

NORTH = "digits-train-1-north-1"

SILENCE = 4
"""In these tests, the gateway counts a site as away after this many seconds without a request."""

UPDATE = random.Random(1).randbytes(1000)


class ClusterGateway(GatewayProcess):
    """A gateway for the sites of the simulated cluster (`stage`). folder: the folder for the
    exchange and the gateway's log.
    """

    def __init__(self, stage: Stage, kubeconfig: Path, folder: Path) -> None:
        self.stage = stage
        self.kubeconfig = kubeconfig
        self.exchange = folder / "exchange"
        self.exchange.mkdir()
        self.log = folder / "gateway.log"
        self.port, self.metrics_port = free_ports(2)
        self.url = f"http://127.0.0.1:{self.port}"
        self.pool = urllib3.PoolManager(retries=False, timeout=60)
        self.keys = {}
        self.start()

    def start(self) -> None:
        command = [sys.executable, "-P", "-m", "fedoperator.sites.gateway", "--host=127.0.0.1"]
        options = {
            "namespace": self.stage.namespace,
            "exchange": self.exchange,
            "port": self.port,
            "metrics-port": self.metrics_port,
            "silence": SILENCE,
        }
        environment = {**os.environ, "PYTHONPATH": PATHS, "KUBECONFIG": str(self.kubeconfig)}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                command + [f"--{name}={value}" for name, value in options.items()],
                env=environment,
                stdout=log,
                stderr=log,
            )

    def page(self, name: str) -> tuple[int, str]:
        """HTTP status and text of a page that the gateway serves to Prometheus or the kubelet."""
        answer = self.pool.request("GET", f"http://127.0.0.1:{self.metrics_port}/{name}")
        return answer.status, answer.data.decode()

    async def know(self, site: str) -> None:
        """Create the FederatedSite of the site `site`."""
        self.keys[site] = keys.new_key()
        document = {
            "apiVersion": "fedtrain.dev/v1alpha1",
            "kind": "FederatedSite",
            "metadata": {"name": site},
            "spec": {"keys": [keys.digest_of(self.keys[site])]},
        }
        await self.stage.api.request("POST", self.stage.path("federatedsites"), document)

    async def site(self, name: str) -> Object:
        """The status of the FederatedSite `name`."""
        found = await self.stage.api.request("GET", self.stage.path("federatedsites", name))
        return found.get("status") or {}

    def work(self, site: str) -> Any:
        """All work that the gateway offers to the site; None if the gateway refuses the request."""
        try:
            answer = self.ask(site, "GET", "offers")
        except urllib3.exceptions.HTTPError:  # the gateway has not started yet
            return None
        return answer.json["work"] if answer.status == 200 else None


@pytest.fixture
async def account(stage: Stage, kubectl, tmp_path) -> Path:
    """The kubeconfig of the gateway's service account."""
    path = tmp_path / "kubeconfig"
    admin = kubectl.kubeconfig.read_text()
    path.write_text(await rbac.account(stage, admin, "gateway", rbac.GATEWAY))
    return path


@pytest.fixture
async def gateway(stage: Stage, account: Path, tmp_path) -> AsyncIterator[ClusterGateway]:
    started = ClusterGateway(stage, account, tmp_path)
    await started.know("north")
    yield started
    started.kill()
    started.pool.clear()
    print(started.log.read_text())


async def until(holds: Callable[[], Awaitable[Any]], seconds: float = 30) -> Any:
    """Wait until `holds` returns a true value, and return this value."""
    async with asyncio.timeout(seconds):
        while not (found := await holds()):  # noqa: ASYNC110 - the test can only poll `holds`
            await asyncio.sleep(0.05)
    return found


async def offered(gateway: ClusterGateway, name: str) -> Offer:
    """Wait until the gateway offers the work `name` to the site north; return this offer."""

    async def found() -> Offer | None:
        works = await asyncio.to_thread(gateway.work, "north") or {}
        offers = [Offer.from_document(work["offer"]) for work in works.values()]
        return next((offer for offer in offers if offer.workload_name == name), None)

    return await until(found)


async def make_model(gateway: ClusterGateway, folder: Path) -> None:
    """Begin a training with the sites north and south, and let north make the initial model."""
    stage = gateway.stage
    await stage.apply(with_sites("north", others=("south",), rounds=1))
    await stage.settle()
    await stage.work_off()  # let the prepare task succeed, which makes the exchange's folders
    await stage.settle()
    offer = await offered(gateway, "digits-init-0-north-1")
    made = folder / global_model(folder, offer.task.uid).path
    place = gateway.begin(offer)
    for file in made.iterdir():
        if file.name != "manifest.json":
            data = file.read_bytes()
            piece = Piece(0, len(data), len(data))
            assert gateway.send(offer, place, file.name, data, piece).status == 204
    assert gateway.publish(offer, place, (made / "manifest.json").read_text()).status == 200
    await stage.settle()


def send(gateway: ClusterGateway, offer: Offer, place: str, piece: Piece) -> int:
    """Send the gateway a piece of the update `UPDATE`, and return the HTTP status of the answer."""
    data = UPDATE[piece.start : piece.stop]
    return gateway.send(offer, place, "update.safetensors", data, piece).status


async def progress(stage: Stage, name: str) -> Progress:
    return progress_of((await stage.jobs())[name])


async def test_the_update_of_a_site_is_accepted_although_the_gateway_was_killed(
    stage, gateway, tmp_path
):
    await make_model(gateway, tmp_path)
    offer = await offered(gateway, NORTH)
    path = f"offers/{offer.id}"
    waits = {"state": "Pending", "reason": "ConsentMissing", "message": "nobody has answered"}
    assert gateway.ask("north", "PUT", path, body=json.dumps(waits)).status == 204
    await stage.settle()
    assert await told(stage, "north") == ("Invited", "ConsentMissing")
    assert gateway.ask("north", "PUT", path, body='{"state": "Ready"}').status == 204
    await stage.settle()
    assert await told(stage, "north") == ("Running", "")
    manifest = gateway.ask("north", "GET", path, "model", "manifest.json").json
    assert manifest["digest"] == offer.task.model.digest

    place = gateway.begin(offer)
    first, *others = missing(len(UPDATE), [], 400)
    assert send(gateway, offer, place, first) == 204
    gateway.kill()
    gateway.start()
    assert await offered(gateway, NORTH) == offer
    assert {send(gateway, offer, place, piece) for piece in others} == {204}
    assert gateway.publish(offer, place, receipt_of(offer, len(UPDATE))).status == 200
    await stage.work_off()  # south
    await stage.settle()
    assert await told(stage, "north") == ("Reported", "")
    await stage.work_off()  # the aggregator
    await stage.settle()
    assert await told(stage, "north") == ("Accepted", "")
    assert gateway.peak < 150 * 2**20


async def test_a_silent_site_is_away_until_it_asks_again(stage, gateway, tmp_path):
    async def says(state: str, reason: str) -> bool:
        found = await progress(stage, NORTH)
        return (found.state, found.reason) == (state, reason)

    async def is_site(state: str) -> bool:
        return (await gateway.site("north")).get("state") == state

    await make_model(gateway, tmp_path)
    offer = await offered(gateway, NORTH)
    report = {"headers": {"Fedtrain-Agent": "0.2.0"}, "body": '{"state": "Ready"}'}
    assert gateway.ask("north", "PUT", f"offers/{offer.id}", **report).status == 204
    await until(lambda: says("Pending", "SiteAway"))
    assert "north was last heard at" in (await progress(stage, NORTH)).message
    await until(lambda: is_site("Away"))
    site = await gateway.site("north")
    assert (site["agent"], site["work"]) == ("0.2.0", "digits: train 1")
    scraped = gateway.page("metrics")[1]
    assert 'fedtrain_gateway_sites{state="Away"} 1.0' in scraped
    assert [name for name, *_ in metrics.gateway_rows() if f"\n{name}" not in scraped] == []

    assert gateway.work("north")
    await until(lambda: says("Ready", ""))

    async def is_connected() -> bool:
        return bool(gateway.work("north")) and await is_site("Connected")

    await until(is_connected)


async def test_withdrawn_work_is_not_wanted(stage, gateway, tmp_path):
    await make_model(gateway, tmp_path)
    offer = await offered(gateway, NORTH)
    await stage.edit(suspend=True)
    await stage.settle()
    answer = gateway.ask("north", "PUT", f"offers/{offer.id}", body='{"state": "Ready"}')
    assert (answer.status, answer.json["reason"]) == (410, "WorkNotWanted")

    async def is_gone() -> bool:
        return offer.id not in gateway.work("north")

    await until(is_gone)
    assert gateway.stop() == os.EX_OK


async def test_a_report_arrives_although_somebody_else_has_changed_the_job(
    stage, gateway, tmp_path
):
    await make_model(gateway, tmp_path)
    offer = await offered(gateway, NORTH)
    await stage.report(NORTH, Progress(reason="Edited"))
    answer = gateway.ask("north", "PUT", f"offers/{offer.id}", body='{"state": "Ready"}')
    assert answer.status == 204
    assert await progress(stage, NORTH) == Progress(state="Ready")


async def test_an_offer_of_another_version_fails(stage, gateway):
    await stage.apply(with_sites("north"))
    await stage.settle()
    await stage.work_off()  # let the prepare task succeed, which makes the exchange's folders
    await stage.settle()
    job = (await stage.jobs())["digits-init-0-north-1"]
    made = job["metadata"]
    offer = json.loads(made["annotations"][OFFER]) | {"version": 99}
    metadata = {
        "name": "digits-init-0-north-2",
        "labels": made["labels"] | {ATTEMPT_LABEL: "2"},
        "annotations": {OFFER: json.dumps(offer)},
    }
    spec = {"managedBy": MANAGER, "template": {"spec": job["spec"]["template"]["spec"]}}
    await stage.api.request("POST", stage.path("jobs"), {"metadata": metadata, "spec": spec})

    async def has_failed() -> bool:
        found = await progress(stage, metadata["name"])
        return (found.state, found.reason) == ("Failed", "AgentTooOld")

    await until(has_failed)


async def test_a_gateway_without_its_role_answers_503_until_it_has_the_role(stage, gateway):
    path = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{stage.namespace}/roles/gateway"
    role = await stage.api.request("GET", path)
    gateway.kill()
    await stage.api.request("PUT", path, role | {"rules": []})
    gateway.start()

    async def answers(status: int) -> bool:
        """Whether the gateway answers a site and the kubelet with the HTTP status `status`."""
        try:
            return (
                gateway.ask("north", "GET", "offers").status == gateway.page("readyz")[0] == status
            )
        except urllib3.exceptions.HTTPError:  # the gateway does not listen yet
            return False

    await until(lambda: answers(503))
    assert gateway.ask("north", "GET", "offers").json["reason"] == "GatewayStarting"
    role = await stage.api.request("GET", path) | {"rules": role["rules"]}
    await stage.api.request("PUT", path, role)
    await until(lambda: answers(200))


async def test_the_site_shows_when_a_second_agent_was_refused(gateway):
    def ask(agent: str, after: str = "") -> Any:
        return gateway.ask(
            "north", "GET", f"offers?after={after}", headers={keys.AGENT_HEADER: agent}
        )

    async def is_up() -> bool:
        return gateway.work("north") is not None

    await until(is_up, 90)
    mark = ask("first").json["mark"]
    second = asyncio.get_running_loop().run_in_executor(None, ask, "second")
    ask("first", ask("first", mark).json["mark"])
    assert (await second).status == 423

    async def is_shown() -> bool:
        return bool((await gateway.site("north")).get("secondAgent"))

    await until(is_shown)
