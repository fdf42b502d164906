"""An agent rebuilds models from patches, and takes the whole model once if that fails."""

import contextlib
import functools
import os
import shutil
import signal
import socket
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from benchmarks.harness.coordinator import PATHS, Coordinator, until
from benchmarks.harness.relay import Proxy, Recorder, Relay
from fedoperator.protocol.listing import OfferedTask
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import observe, state
from fedoperator.sites.agent.model_actions import ModelActions
from fedoperator.sites.agent.model_plan import ModelPlan, Way, plan_model
from fedoperator.sites.agent.models import patches
from fedoperator.sites.agent.pending_requests import PendingRequests
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import GatewayRejected
from fedoperator.sites.records import storage
from fedtrain import contract, verify
from fedtrain.contract import Role
from tests.support.sites.agent import SCRIPT, Agent, agent, over
from tests.support.sites.agent_storage import done, training
from tests.support.sites.patched_models import PatchedModels
from tests.support.sites.typo import Typo
from tests.support.tiers import for_release, some

__all__ = ["agent"]  # fixture

pytestmark = pytest.mark.processes
WEIGHTS = 100_000
WHOLE = 4 * WEIGHTS
PATIENCE = 60.0


def assert_has_digest(folder: RunDir, offer: Offer) -> None:
    digest, _ = contract.split_digest(offer.task.model.digest)
    assert verify.verify_model(storage.model_folder(folder, offer), digest) == digest


def flip_last_bit(path: Path) -> None:
    content = path.read_bytes()
    path.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))


class Site:
    """The transfers of a site that holds the model of round 0, through a relay that counts."""

    def __init__(self, models: PatchedModels, name: str, root: Path, relay: Relay) -> None:
        self.models, self.name, self.relay, self.folder = models, name, relay, RunDir(root)
        key = models.coordinator.keys[name]
        self.client = GatewayClient(f"http://127.0.0.1:{relay.port}", name, key)
        self.agent = state.Agent(
            folder=self.folder,
            runner=Mock(),
            client=self.client,
            consents=Mock(),
            terminal=Mock(),
            requests=PendingRequests(lambda: None),
        )
        self.kept = self.folder.exchange / models.coordinator.root.name / models[0].path
        shutil.copytree(models.coordinator.root / models[0].path, self.kept)

    def offer(self, number: int = 1) -> OfferedTask:
        return self.models.offer(self.name, number)

    def choose_patches(self, task: OfferedTask) -> patches.PatchPlan | None:
        """The patches that an agent would choose, given the site's files."""
        way = plan_model(task, observe._observe_downloads(self.agent, task.offer)).way
        return way if isinstance(way, patches.PatchPlan) else None

    def patch(self, task: OfferedTask) -> str:
        plan = self.choose_patches(task)
        assert plan is not None
        patch = functools.partial(patches.patch_model, folder=self.folder, plan=plan)
        return self.agent.transfers.start(plan.offer.id, patch).result(PATIENCE)

    def takes_whole_model(self, task: OfferedTask) -> None:
        assert self.choose_patches(task) is None
        assert not storage.has_model(self.folder, task.offer)
        ModelActions(self.agent, task, task.offer).carry_out(ModelPlan(Way.FETCH_WHOLE))
        name, requests = storage.model_name(task.offer), self.agent.requests
        until(lambda: requests.run_callbacks() or not requests.is_pending(name), PATIENCE)
        assert_has_digest(self.folder, task.offer)
        assert not list(storage.staging_folder(self.folder, task.offer).parent.iterdir())


@pytest.fixture
def models(coordinator: Coordinator, monkeypatch: pytest.MonkeyPatch) -> PatchedModels:
    monkeypatch.setattr(coordinator, "uid", str(uuid.uuid4()))
    return PatchedModels(coordinator, WEIGHTS)


@pytest.fixture
def site(models: PatchedModels, north: str, tmp_path: Path) -> Iterator[Site]:
    with Relay(models.coordinator.listening.getsockname()[1], down=True) as relay:
        made = Site(models, north, tmp_path, relay)
        yield made
        made.client.stop()


def link_to_copy(path: Path) -> None:
    path.symlink_to(path.rename(path.with_name(f"copy-of-{path.name}")))


def replace_by_fifo(path: Path) -> None:
    path.unlink()
    os.mkfifo(path)


def claim_another_digest(path: Path) -> None:
    path.write_text(path.read_text().replace('"digest": "sha256:', '"digest": "blake3:'))


FAULTS: dict[str, Callable[[Site], object]] = {
    "a changed patch": lambda site: flip_last_bit(site.models.patch_file(1)),
    "a truncated patch": lambda site: os.truncate(site.models.patch_file(1), 100),
    "a pruned patch": lambda site: shutil.rmtree(site.models.patch_file(1).parent),
    "a changed model": lambda site: flip_last_bit(site.kept / "model.safetensors"),
    "a missing config": lambda site: (site.kept / "config.json").unlink(),
    "another model": lambda site: claim_another_digest(site.kept / "manifest.json"),
    "a linked folder": lambda site: link_to_copy(site.kept),
    "a linked file": lambda site: link_to_copy(site.kept / "model.safetensors"),
    "a FIFO": lambda site: replace_by_fifo(site.kept / "model.safetensors"),
}


@pytest.mark.parametrize("fault", some(list(FAULTS), of=2))
def test_a_fault_costs_one_download(site: Site, fault: str) -> None:
    task = site.offer()
    FAULTS[fault](site)
    why = site.patch(task)
    assert len(why.splitlines()) == 1
    site.takes_whole_model(task)
    assert WHOLE < site.relay.passed < WHOLE + task.patches["global/0/1"] + 10_000


def test_a_damaged_manifest_costs_no_whole_download(
    models: PatchedModels, north: str, tmp_path: Path
) -> None:
    with Typo(models.coordinator, b'"accepted"') as relay:
        site = Site(models, north, tmp_path, relay)
        task = site.offer()
        assert (site.patch(task), relay.changes) == ("", 1)
    assert_has_digest(site.folder, task.offer)


def test_a_patched_model_is_fetched_again_after_a_power_failure(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = site.offer()
    assert site.patch(task) == ""
    assert storage.has_model(site.folder, task.offer)
    os.truncate(storage.model_folder(site.folder, task.offer) / "model.safetensors", 0)
    monkeypatch.setattr(storage, "_unflushed_marker", lambda: ".unflushed-next-boot")
    assert not storage.has_model(site.folder, task.offer)
    assert site.patch(task) == ""
    assert storage.has_model(site.folder, task.offer)
    assert_has_digest(site.folder, task.offer)


def test_the_smaller_download_is_chosen(site: Site) -> None:
    task = site.offer(2)
    whole = sum(task.files.values())
    assert site.choose_patches(task).base == "global/0/1"
    assert site.choose_patches(replace(task, patches={"global/0/1": whole})) is None
    assert site.choose_patches(replace(task, patches={"global/1/1": 1})) is None
    (site.kept.parents[1] / "1" / "1").mkdir(parents=True)
    assert site.choose_patches(task).base == "global/1/1"


def test_no_more_is_downloaded_than_was_announced(site: Site) -> None:
    task = replace(site.offer(), patches={"global/0/1": 10})
    assert "announced" in site.patch(task)
    assert site.relay.passed < 5000


def test_patches_need_space_for_the_new_model(site: Site) -> None:
    task = site.offer()
    files = {**task.files, "model.safetensors": 2 * shutil.disk_usage(site.kept).total}
    assert "more, and the disk has" in site.patch(replace(task, files=files))
    assert site.relay.passed < 5000


def test_a_withdrawn_task_is_no_fault_of_the_patch(site: Site) -> None:
    task, coordinator = site.offer(), site.models.coordinator
    coordinator.withdraw(task.offer)
    until(lambda: not coordinator.ask(site.name, "GET", "offers").json["work"])
    with pytest.raises(GatewayRejected, match="not on offer"):
        site.patch(task)
    assert site.choose_patches(task) is not None


class PathFilter(Proxy):
    """A proxy that responds with `status` if a request's path contains `blocked`."""

    blocked = status = b""

    def serve(self, agent: socket.socket) -> None:
        if self.blocked in agent.recv(1000, socket.MSG_PEEK).partition(b"\r\n")[0]:
            self._answer(agent, b"HTTP/1.1 " + self.status)
        else:
            super().serve(agent)


@for_release
@pytest.mark.parametrize("status", [b"404 Not Found", b"403 Forbidden"])
@pytest.mark.parametrize("blocked", [b"/patches", b"/patch.safetensors"])
def test_a_proxy_that_blocks_patches_does_not_stop_the_site(
    models: PatchedModels, north: str, tmp_path: Path, blocked: bytes, status: bytes
) -> None:
    with PathFilter(models.coordinator.listening.getsockname()[1]) as proxy:
        proxy.blocked, proxy.status = blocked, status
        site = Site(models, north, tmp_path, proxy)
        task = site.offer()
        assert "proxy" in site.patch(task)
        site.takes_whole_model(task)


# The agent as a process -------------------------------------------------------------------------


def start(agent: Agent, weights: int = WEIGHTS, **environment: str) -> PatchedModels:
    (agent.home / "scripts" / "train.py").write_text(SCRIPT.replace("1000", str(weights)))
    agent.start("--yes", **environment)
    return PatchedModels(agent.coordinator, weights)


def finish(agent: Agent, *offers: Offer) -> None:
    """Wait for the tasks to succeed with the coordinator's model, and end their round."""
    for offer in offers:
        assert over(agent, offer).state == "Succeeded", agent.said
        assert_has_digest(RunDir(agent.out), offer)
    for offer in offers:
        agent.coordinator.withdraw(offer)


@pytest.mark.release
@pytest.mark.linux
@pytest.mark.real_python  # reads the agent's memory map
def test_a_site_joins_late_misses_rounds_and_gets_a_bad_patch(agent: Agent) -> None:
    coordinator = agent.coordinator
    with Recorder(coordinator.listening.getsockname()[1]) as relay:
        agent.url = f"http://127.0.0.1:{relay.port}"
        models = start(agent)
        finish(agent, coordinator.offer("north", models[2], number=3))
        trains = coordinator.offer("north", models[5], number=6)
        finish(agent, trains, coordinator.offer("north", models[5], role=Role.EVALUATE, number=5))
        assert relay.recorded.count(b"/model/model.safetensors ") == 1
        models[6]
        flip_last_bit(models.patch_file(6))
        finish(agent, coordinator.offer("north", models[6], number=7))
        finish(agent, coordinator.offer("north", models[7], number=8))
    assert relay.recorded.count(b"/model/model.safetensors ") == 2
    fetched = [relay.recorded.count(b"/%d/patch.safetensors " % number) for number in range(1, 8)]
    assert fetched == [0, 0, 1, 1, 1, 1, 1]
    assert agent.said.count("cannot patch") == 1
    left = (agent.out / "exchange" / coordinator.root.name).glob
    until(lambda: [path.name for path in left("global/*")] == ["7"])
    assert not list((agent.out / "exchange" / ".downloads").iterdir())
    assert "numpy" not in Path(f"/proc/{agent.started[-1].pid}/maps").read_text()


@for_release
def test_the_model_of_a_finished_training_goes_although_the_gateway_is_gone(
    agent: Agent, tmp_path: Path
) -> None:
    folder, offer = RunDir(agent.out), training(2)
    storage.prepare(folder)
    folder.exchange.mkdir()
    done(folder, offer)
    os.utime(storage.training_folder(folder, offer), (0, time.time() - 25 * 3600))
    hurry = "from fedoperator.sites.agent import loop\nloop._SWEEP_INTERVAL = 0.0\n"
    (tmp_path / "sitecustomize.py").write_text(hurry)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        agent.url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        agent.start(PYTHONPATH=f"{PATHS}{os.pathsep}{tmp_path}")
        until(lambda: not storage.has_model(folder, offer), PATIENCE)
    assert storage.output_folder(folder, offer).exists()


def find_patcher(agent: Agent) -> int | None:
    """The process that is applying a patch for the agent, once it has begun to write."""
    if list(agent.out.glob("exchange/.downloads/.patches-*/model-*/*.safetensors")):
        for children in Path(f"/proc/{agent.started[-1].pid}/task").glob("*/children"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                for pid in children.read_text().split():
                    if b"fedtrain.patch" in Path(f"/proc/{pid}/cmdline").read_bytes():
                        return int(pid)
    return None


@for_release
@pytest.mark.parametrize("victims", ["agent", "agent and patcher", "patcher"])
@pytest.mark.real_python  # looks for the agent's child
def test_a_site_is_killed_while_it_applies_a_patch(agent: Agent, victims: str) -> None:
    coordinator = agent.coordinator
    with Relay(coordinator.listening.getsockname()[1], down=True) as relay:
        agent.url = f"http://127.0.0.1:{relay.port}"
        models = start(agent, 20_000_000)
        finish(agent, coordinator.offer("north", models[0]))
        before, offer = relay.passed, coordinator.offer("north", models[2], number=3)
        found: list[int | None] = []
        until(lambda: found.append(find_patcher(agent)) or found[-1])
        patcher = found[-1]
        os.kill(patcher, signal.SIGSTOP)
        try:
            assert not storage.has_model(RunDir(agent.out), offer)
            if "agent" in victims:
                agent.stop(signal.SIGKILL)
                agent.start("--yes")
        finally:
            os.kill(patcher, signal.SIGKILL if "patcher" in victims else signal.SIGCONT)
        finish(agent, offer)
    size = sum(models.patch_file(number).stat().st_size for number in (1, 2))
    size += 0 if "agent" in victims else 4 * models.weights
    assert size < relay.passed - before < size + 50_000
    assert agent.said.count("cannot patch") == ("agent" not in victims)
