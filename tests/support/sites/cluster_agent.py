"""Runs a site's agent against a test API server, with only the chart's permissions."""

import contextlib
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import PATHS, Coordinator, receipt_of
from fedoperator.client.kube import KubeClient
from fedoperator.kube import errors
from fedoperator.owner.cluster_site import ClusterSite
from fedoperator.protocol.offers import Offer, Progress
from fedoperator.sites.agent.network.probe_job import ADDRESS_ENV
from fedoperator.sites.records.consent import coverage, specs
from tests.support.controller import rbac
from tests.support.controller.harness import ControllerHarness, Object
from tests.support.forking.gateway import fork_gateway
from tests.support.sites.cluster_gateway import until

IMAGE = f"registry.example.com/digits@sha256:{'a' * 64}"
NAME = "digits.north"
TRAIN = "digits-train-1-north-1"
UPDATE = b"u" * 1000


class ClusterAgent:
    """The agent of the site north in the simulated cluster (`harness`)."""

    def __init__(
        self, harness: ControllerHarness, coordinator: Coordinator, admin: Path, folder: Path
    ) -> None:
        self.harness = harness
        self.coordinator = coordinator
        self.admin = admin
        self.folder = folder
        self.kubeconfig = folder / "kubeconfig"
        self.claim = folder / "claim"
        self.process: subprocess.Popen[bytes] | None = None
        self.options: dict[str, object] = {}
        """Further flags of the agent."""

    def start(self, dies_after: int | None = None) -> None:
        """Start the agent. dies_after: number of writes after which the agent gets SIGKILL."""
        options = {
            "url": self.coordinator.url,
            "name": "north",
            "namespace": self.harness.namespace,
            "folder": self.claim,
            "secret": self.folder,
            "fs-group": 65532,
            **self.options,
        }
        program = ["-m", "fedoperator.sites.agent"]
        if dies_after is not None:
            program = [str(Path(__file__).with_name("crashing_agent.py")), str(dies_after)]
        arguments = [f"--{name}={value}" for name, value in options.items()]
        own = {"PYTHONPATH": PATHS, "KUBECONFIG": str(self.kubeconfig), ADDRESS_ENV: "127.0.0.1"}
        with (self.folder / "agent.log").open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-P", *program, *arguments],
                env=os.environ | own,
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
        libraries = Path(f"/proc/{self.process.pid}/maps").read_text()
        assert "aiohttp" in libraries, "this is the client of a fork; mark the test `real_python`"
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return 1024 * int(status.partition("VmHWM:")[2].split()[0])

    # Actions of the owner of the data ---------------------------------------------------------

    async def consent(self) -> Object:
        """The site's FederatedConsent, or {} if the site has none."""
        try:
            return await self.harness.api.request(
                "GET", self.harness.path("federatedconsents", NAME)
            )
        except errors.Gone:
            return {}

    async def allow(self, offer: Offer) -> None:
        """Give consent to what an offer requests, as `fedtrain consent` does."""
        wanted = coverage.build_request(offer).to_dict()

        async def is_asked() -> bool:
            return bool((await self.consent()).get("status", {}).get("asked") == wanted)

        await until(is_asked)
        owned = ClusterSite(KubeClient(self.harness.namespace, self.admin))
        owned.save(NAME, specs.allow_spec(owned.read(NAME), datetime(2999, 1, 1, tzinfo=UTC)))

    async def is_in(self, state: str) -> bool:
        return ((await self.consent()).get("status") or {}).get("state") == state

    # Actions of the Job controller and the pods -------------------------------------------------

    async def job(self, name: str = TRAIN) -> Object | None:
        return (await self.harness.jobs()).get(name)

    async def train(self, offer: Offer) -> None:
        """Let the pods that do the offered work publish an update, and succeed."""
        task = offer.task
        root = f"exchange/{task.training}-{task.uid[:8]}"
        output = self.claim / root / task.output
        output.mkdir(parents=True)
        (output / "update.safetensors").write_bytes(UPDATE)
        (output / "receipt.json").write_text(receipt_of(offer, len(UPDATE)))
        await self.harness.succeed(offer.workload_name, {})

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
    with fork_gateway(tmp_path / "run") as started:
        started.know("north")
        yield started


@contextlib.asynccontextmanager
async def working(
    harness: ControllerHarness,
    coordinator: Coordinator,
    admin: Path,
    folder: Path,
    **options: object,
) -> AsyncIterator[ClusterAgent]:
    """An agent of a site that runs until the end of the `with` block. admin: the kubeconfig of the
    API server's administrator.
    """
    made = ClusterAgent(harness, coordinator, admin, folder)
    made.options = options
    account = await rbac.account(harness, made.admin.read_text(), "agent", rbac.AGENT)
    made.kubeconfig.write_text(account)
    (folder / "key").write_text(coordinator.keys["north"])
    made.claim.mkdir()
    made.start()
    await until(made.has_connected, 90)  # a busy machine needs half a minute to start an agent
    yield made
    made.kill()
    print((folder / "agent.log").read_text())


@pytest.fixture
async def agent(harness, kubectl, coordinator, tmp_path) -> AsyncIterator[ClusterAgent]:
    async with working(harness, coordinator, kubectl.kubeconfig, tmp_path) as made:
        yield made


async def withdraw(agent: ClusterAgent) -> None:
    """Delete the consent, as `kubectl delete fedc digits.north` does. The API server that most
    tests share has no garbage collector, so only the agent can end the Job in this test."""
    await agent.harness.delete("federatedconsents", NAME)


async def has_ended(agent: ClusterAgent) -> bool:
    return await agent.job() is None
