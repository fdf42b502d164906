"""A download that outlasts its round continues in the next one, or both ends say why not."""

import os
import shutil
import threading
from collections.abc import Iterator

import pytest

from benchmarks.harness.coordinator import until
from benchmarks.harness.relay import Relay
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records import storage
from fedtrain import contract, verify
from tests.support.sites.agent import SCRIPT, Agent, agent, over
from tests.support.sites.patched_models import PatchedModels

__all__ = ["agent"]  # fixture

pytestmark = [pytest.mark.processes, pytest.mark.release]
WEIGHTS = 500_000
WHOLE = 4 * WEIGHTS


class Line(Relay):
    """Holds back large responses once `allowed` bytes have reached the agent."""

    allowed = 0

    def __init__(self, gateway: int) -> None:
        super().__init__(gateway, down=True)
        self.is_holding = threading.Event()
        self.held: list[threading.Event] = []

    def carried(self, data: bytes) -> bytes:
        if self.passed > self.allowed and len(data) > 20_000:
            self.held.append(released := threading.Event())
            self.is_holding.set()
            released.wait(60)
            raise ConnectionResetError
        return data

    def allow(self, count: int) -> None:
        """Break the connections that are held, and let `count` more bytes pass."""
        self.allowed = self.passed + count
        self.is_holding.clear()
        while self.held:
            self.held.pop().set()


@pytest.fixture
def line(agent: Agent) -> Iterator[Line]:
    with Line(agent.coordinator.listening.getsockname()[1]) as made:
        agent.url = f"http://127.0.0.1:{made.port}"
        (agent.home / "scripts" / "train.py").write_text(SCRIPT.replace("1000", str(WEIGHTS)))
        agent.start("--yes")
        yield made
        made.allow(0)


@pytest.fixture
def models(agent: Agent) -> PatchedModels:
    return PatchedModels(agent.coordinator, WEIGHTS)


def count_staged(agent: Agent) -> int:
    return sum(path.stat().st_size for path in agent.out.glob("exchange/.downloads/**/*.safet*"))


def miss_round(agent: Agent, line: Line, offer: Offer, count: int) -> None:
    """Let some `count` bytes arrive, and end the round. The site then has no task for a while."""
    line.allow(count)
    assert line.is_holding.wait(30), agent.said
    until(lambda: count_staged(agent) > 0)
    (stale := agent.out / "sent" / "stale").touch()
    agent.coordinator.withdraw(offer)
    until(lambda: not stale.exists())  # the agent is tidying up
    line.allow(0)


def take_part(agent: Agent, line: Line, offer: Offer) -> None:
    line.allow(10 * WHOLE)
    assert over(agent, offer).state == "Succeeded", agent.said
    digest, _ = contract.split_digest(offer.task.model.digest)
    assert verify.verify_model(storage.model_folder(RunDir(agent.out), offer), digest) == digest
    assert not list((agent.out / "exchange" / ".downloads").iterdir())


def test_a_site_finishes_the_model_that_it_has_begun_and_then_patches_it(
    agent: Agent, line: Line, models: PatchedModels
) -> None:
    offer = agent.coordinator.offer
    models[2]
    miss_round(agent, line, offer("north", models[0], number=1), WHOLE * 3 // 4)
    arrived, before = count_staged(agent), line.passed
    take_part(agent, line, offer("north", models[2], number=3))
    patches = sum(models.patch_file(number).stat().st_size for number in (1, 2))
    assert arrived > WHOLE // 2
    assert line.passed - before < WHOLE - arrived + patches + 100_000


def test_a_download_continues_over_several_rounds_and_a_restart(
    agent: Agent, line: Line, models: PatchedModels
) -> None:
    offer = agent.coordinator.offer
    for number in (0, 1):
        miss_round(agent, line, offer("north", models[number], number=number + 1), WHOLE // 3)
    agent.stop()
    agent.start("--yes")
    arrived, before = count_staged(agent), line.passed
    take_part(agent, line, offer("north", models[2], number=3))
    assert arrived > WHOLE // 2
    assert line.passed - before < WHOLE - arrived + WHOLE // 5


def test_patches_that_arrived_in_an_earlier_round_are_not_downloaded_again(
    agent: Agent, line: Line, models: PatchedModels
) -> None:
    offer = agent.coordinator.offer
    take_part(agent, line, first := offer("north", models[0]))
    agent.coordinator.withdraw(first)
    miss_round(agent, line, offer("north", models[8], number=9), WHOLE * 2 // 5)
    arrived, before = count_staged(agent), line.passed
    take_part(agent, line, offer("north", models[9], number=10))
    patches = sum(models.patch_file(number).stat().st_size for number in range(1, 10))
    assert arrived > WHOLE // 10
    assert line.passed - before < patches - arrived + 100_000


def prune_model(models: PatchedModels) -> None:
    shutil.rmtree(models.coordinator.root / models[0].path)


def remove_patches(models: PatchedModels) -> None:
    shutil.rmtree(models.patch_file(1).parents[1])


@pytest.mark.parametrize(
    ("obstacle", "remedy"),
    [(prune_model, "spec.keep.last"), (remove_patches, "spec.compression.download")],
)
def test_both_ends_learn_why_a_site_starts_over(
    agent: Agent, line: Line, models: PatchedModels, obstacle, remedy: str
) -> None:
    coordinator = agent.coordinator
    models[1]
    miss_round(agent, line, coordinator.offer("north", models[0], number=1), WHOLE // 2)
    obstacle(models)
    offer = coordinator.offer("north", models[1], number=2)
    until(lambda: remedy in getattr(coordinator.progress(offer), "message", ""), 30)
    assert coordinator.progress(offer).reason == "Downloading"
    assert agent.said.count(remedy) == 1
    take_part(agent, line, offer)


def test_a_damaged_beginning_never_becomes_a_model(
    agent: Agent, line: Line, models: PatchedModels
) -> None:
    offer = agent.coordinator.offer
    miss_round(agent, line, offer("north", models[0], number=1), WHOLE // 2)
    (begun,) = agent.out.glob("exchange/.downloads/*/model.safetensors")
    with begun.open("r+b") as file:
        os.pwrite(file.fileno(), b"damage", 5000)
    take_part(agent, line, offer("north", models[1], number=2))
