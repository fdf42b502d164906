"""Runs the agent of a site on a cluster with exactly the permissions that it needs, and a real
gateway.

The tests act as the owner of the data, and as the Job controller of the site's cluster."""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from devcluster import played
from fedoperator import errors
from fedoperator.cli import allowlist
from fedoperator.cli.consents import OwnersConsents
from fedoperator.cli.server import Server
from fedoperator.cluster.api import Api, configuration
from fedoperator.objects.remote import Offer, Progress
from fedoperator.sites import consent
from fedoperator.sites.agent import question, steps
from tests.cluster import rbac
from tests.cluster.stage import Object, Stage
from tests.cluster.test_gateway import until
from tests.conftest import installed
from tests.nightly import nightly, some
from tests.support.coordinator import PATHS, Coordinator, coordinating, receipt_of

pytestmark = pytest.mark.apiserver

IMAGE = f"registry.example.com/digits@sha256:{'a' * 64}"
NAME = "digits.north"
TRAIN = "digits-train-1-north-1"
UPDATE = b"u" * 1000


class ClusterAgent:
    """The agent of the site north in the simulated cluster (`stage`)."""

    def __init__(self, stage: Stage, coordinator: Coordinator, admin: Path, folder: Path) -> None:
        self.stage = stage
        self.coordinator = coordinator
        self.admin = admin
        self.folder = folder
        self.kubeconfig = folder / "kubeconfig"
        self.claim = folder / "claim"
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, dies_after: int | None = None) -> None:
        """Start the agent. dies_after: number of writes after which the agent gets SIGKILL."""
        options = {
            "url": self.coordinator.url,
            "name": "north",
            "namespace": self.stage.namespace,
            "folder": self.claim,
            "secret": self.folder,
            "fs-group": 65532,
        }
        program = ["-m", "fedoperator.sites.agent"]
        if dies_after is not None:
            program = [str(Path(__file__).with_name("dying.py")), str(dies_after)]
        arguments = [f"--{name}={value}" for name, value in options.items()]
        with (self.folder / "agent.log").open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-P", *program, *arguments],
                env={**os.environ, "PYTHONPATH": PATHS, "KUBECONFIG": str(self.kubeconfig)},
                stdout=log,
                stderr=log,
            )

    async def has_connected(self) -> bool:
        return "connected to the gateway" in (self.folder / "agent.log").read_text()

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    @property
    def peak(self) -> int:
        """The largest amount of memory that the agent has used so far, in bytes."""
        assert self.process is not None
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return 1024 * int(status.partition("VmHWM:")[2].split()[0])

    # Actions of the owner of the data ---------------------------------------------------------

    async def consent(self) -> Object:
        """The site's FederatedConsent, or {} if the site has none."""
        try:
            return await self.stage.api.request("GET", self.stage.path("federatedconsents", NAME))
        except errors.Gone:
            return {}

    async def allow(self, offer: Offer) -> None:
        """Give consent to what an offer requests, as `fedtrain consent` does."""
        wanted = consent.request(offer).to_dict()

        async def is_asked() -> bool:
            return bool((await self.consent()).get("status", {}).get("asked") == wanted)

        await until(is_asked)
        owned = OwnersConsents(Server(self.stage.namespace, self.admin))
        owned.save(NAME, question.allowing(owned.read(NAME), datetime(2999, 1, 1, tzinfo=UTC)))

    async def is_in(self, state: str) -> bool:
        return ((await self.consent()).get("status") or {}).get("state") == state

    # Actions of the Job controller and the pods -------------------------------------------------

    async def job(self, name: str = TRAIN) -> Object | None:
        return (await self.stage.jobs()).get(name)

    async def train(self, offer: Offer) -> None:
        """Let the pods that do the offered work publish an update, and succeed."""
        task = offer.task
        root = f"exchange/{task.training}-{task.uid[:8]}"
        output = self.claim / root / task.output
        output.mkdir(parents=True)
        (output / "update.safetensors").write_bytes(UPDATE)
        (output / "receipt.json").write_text(receipt_of(offer, len(UPDATE)))
        await self.stage.succeed(offer.workload_name, {})

    # The coordinator's view of the work -----------------------------------------------------------

    async def told(self, offer: Offer, *said: str) -> Progress:
        """Wait until the gateway knows one of the states or reasons `said` for the work; return the
        work's progress.
        """

        async def found() -> Progress | None:
            progress = self.coordinator.progress(offer)
            known = progress is not None and {progress.state, progress.reason} & {*said}
            return progress if known else None

        return await until(found)


@pytest.fixture
def coordinator(tmp_path: Path) -> Iterator[Coordinator]:
    with coordinating(tmp_path / "run") as started:
        started.know("north")
        yield started


@contextlib.asynccontextmanager
async def working(
    stage: Stage, coordinator: Coordinator, admin: Path, folder: Path
) -> AsyncIterator[ClusterAgent]:
    """An agent of a site that runs until the end of the `with` block. admin: the kubeconfig of the
    API server's administrator.
    """
    made = ClusterAgent(stage, coordinator, admin, folder)
    account = await rbac.account(stage, made.admin.read_text(), "agent", rbac.AGENT)
    made.kubeconfig.write_text(account)
    (folder / "key").write_text(coordinator.keys["north"])
    made.claim.mkdir()
    made.start()
    await until(made.has_connected, 90)  # a busy machine needs half a minute to start an agent
    yield made
    made.kill()
    print((folder / "agent.log").read_text())


@pytest.fixture
async def agent(stage, kubectl, coordinator, tmp_path) -> AsyncIterator[ClusterAgent]:
    async with working(stage, coordinator, kubectl.kubeconfig, tmp_path) as made:
        yield made


async def test_the_owner_allows_a_request_and_the_update_reaches_the_coordinator(agent):
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    missing = await agent.told(offer, "ConsentMissing")
    assert missing.message == "the owner of the data has not answered this request"
    await until(lambda: agent.is_in("Asked"))
    made = await agent.consent()
    assert "spec" not in made
    assert await agent.stage.jobs() == {}

    await agent.allow(offer)
    job = await until(agent.job)
    (owner,) = job["metadata"]["ownerReferences"]
    assert (owner["apiVersion"], owner["kind"]) == (made["apiVersion"], "FederatedConsent")
    assert owner["name"] == NAME
    assert owner["uid"] == made["metadata"]["uid"]
    await agent.stage.ready(TRAIN)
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


async def withdraw(agent: ClusterAgent) -> None:
    """Delete the consent, as `kubectl delete fedc digits.north` does. The API server that most
    tests share has no garbage collector, so only the agent can end the Job in this test."""
    await agent.stage.delete("federatedconsents", NAME)


async def has_ended(agent: ClusterAgent) -> bool:
    return await agent.job() is None


async def test_a_deleted_consent_ends_the_work_and_nothing_is_sent(agent):
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    await until(lambda: agent.is_in("Asked"))
    before = (await agent.consent())["metadata"]["uid"]
    await agent.allow(offer)
    await until(agent.job)
    await agent.stage.ready(TRAIN)
    await agent.told(offer, "Ready")
    await withdraw(agent)
    await agent.told(offer, "ConsentWithdrawn")
    await until(lambda: has_ended(agent))
    await until(lambda: agent.is_in("Asked"))
    assert (await agent.consent())["metadata"]["uid"] != before
    assert not list(agent.coordinator.root.glob("updates/north/*"))


# `make test` only checks that the consent owns the Job, which Kubernetes therefore deletes.
@nightly
async def test_a_deleted_consent_ends_its_jobs_although_the_agent_is_dead(coordinator, tmp_path):
    audit = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "None"}]}
    with played.control_plane([], audit, tmp_path) as cluster:
        installed(cluster.kubeconfig)
        session = Api(await configuration(cluster.kubeconfig))
        stage = Stage(session)
        await stage.open()
        async with working(stage, coordinator, cluster.kubeconfig, tmp_path) as agent:
            await agent.allow(coordinator.offer("north", coordinator.model(), image=IMAGE))
            await until(agent.job)
            agent.kill()
            await withdraw(agent)
            # The garbage collector looks for new kinds of owners every 30 s.
            await until(lambda: has_ended(agent), 90)
        await session.close()


async def copy(stage: Stage, name: str) -> None:
    """Copy a Job as users do who search for a fault: once with labels and annotations, and once
    with labels only.
    """
    job = (await stage.jobs())[name]
    labels, annotations = (job["metadata"][part] for part in ("labels", "annotations"))
    pod = {"restartPolicy": "Never", "containers": [{"name": "x", "image": "x"}]}
    for number, kept in enumerate((annotations, {})):
        metadata = {"name": f"copy-{number}", "labels": labels, "annotations": kept}
        document = {"metadata": metadata, "spec": {"template": {"spec": pod}}}
        await stage.api.request("POST", stage.path("jobs"), document)


async def test_a_changed_request_needs_new_consent(agent):
    model = agent.coordinator.model()
    offer = agent.coordinator.offer("north", model, image=IMAGE)
    await agent.allow(offer)
    await until(agent.job)
    await copy(agent.stage, TRAIN)
    changed = agent.coordinator.offer("north", model, number=2, image=IMAGE, args=["--all"])
    said = await agent.told(changed, "ConsentMissing")
    assert said.message == 'args: the request has ["--all"], and the consent has []'
    assert (await agent.consent())["status"]["refusals"] == [said.message]
    assert await agent.job(changed.workload_name) is None
    await agent.allow(changed)
    job = await until(lambda: agent.job(changed.workload_name))
    assert job["spec"]["template"]["spec"]["containers"][0]["args"] == ["--all"]


async def test_an_image_needs_a_digest(agent):
    model = agent.coordinator.model()
    without = agent.coordinator.offer("north", model, number=2)
    said = "image: the request has none, and this site runs containers"
    await agent.allow(without)

    async def is_refused(offer: Offer, sentence: str) -> bool:
        progress = agent.coordinator.progress(offer)
        return progress is not None and sentence in progress.message

    await until(lambda: is_refused(without, said))


async def test_work_waits_for_the_allowlist_but_does_not_end_without_it(agent):
    model = agent.coordinator.model()
    first = agent.coordinator.offer("north", model, image=IMAGE)
    await agent.allow(first)
    await until(agent.job)
    await agent.stage.ready(TRAIN)
    await agent.told(first, "Ready")
    await agent.stage.delete("federatedallowlists", "fedtrain-allowed")
    await until(lambda: agent.is_in("Asked"))
    second = agent.coordinator.offer("north", model, number=2, image=IMAGE)
    assert "fedtrain allowlist" in (await agent.told(second, steps.NOT_READY)).message
    assert list(await agent.stage.jobs()) == [TRAIN]
    allowlist.update(Server(agent.stage.namespace, agent.admin))
    await until(lambda: agent.job(second.workload_name))


async def test_the_message_of_a_failed_pod_stays_at_the_site(agent):
    offer = agent.coordinator.offer("north", agent.coordinator.model(), image=IMAGE)
    await agent.allow(offer)
    await until(agent.job)
    await agent.stage.fail(TRAIN, 65, "NoSamples", "patient Ada is missing")
    failed = await agent.told(offer, "Failed")
    assert (failed.reason, failed.exit) == ("NoSamples", 65)
    assert failed.message == "the site's log has the details"
    assert "patient Ada is missing" in (agent.folder / "agent.log").read_text()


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
    await agent.stage.ready(TRAIN)
    await agent.train(offer)
    await alive_until(is_over)
    assert (await agent.job())["metadata"]["uid"] == job["metadata"]["uid"]
    assert (agent.coordinator.root / offer.task.output / "update.safetensors").exists()
    await until(has_died)
