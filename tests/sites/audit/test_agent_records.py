"""A real agent's log, compared with what a proxy in front of the gateway saw."""

import hashlib
import os
import random
import re
import signal
import time
from collections import Counter

import pytest

from benchmarks.harness.coordinator import until
from benchmarks.harness.relay import Recorder
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records import storage
from fedoperator.sites.records.consent import script_digests
from fedtrain.contract import Receipt
from tests.support.sites.agent import SCRIPT, Agent, agent, is_over, over, reason
from tests.support.sites.audit_logs import read_entries, read_events, site_log

__all__ = ["agent"]  # a fixture

pytestmark = pytest.mark.processes

UPLOAD = re.compile(rb"/v1/offers/[^ /]*-train-(\d+)-north-1/output")


def port_of(agent: Agent) -> int:
    return int(agent.coordinator.listening.getsockname()[1])


@pytest.mark.promise
def test_a_result_is_in_the_log_before_its_first_byte_leaves(agent: Agent) -> None:
    logged: list[list[str]] = []

    def look(data: bytes) -> None:
        if UPLOAD.search(data):
            logged.append(read_events(agent.out))

    offer = agent.coordinator.offer("north", agent.coordinator.model())
    with Recorder(port_of(agent), look) as wire:
        agent.url = f"http://127.0.0.1:{wire.port}"
        agent.start("--yes")
        assert over(agent, offer).state == "Succeeded"
        agent.stop()
    assert logged[0] == logged[-1] == ["consent given", "task", "result"]
    published = agent.coordinator.root / offer.task.output
    receipt = Receipt.from_json((published / "receipt.json").read_text())
    (task,), (result,) = (read_entries(agent.out, event) for event in ("task", "result"))
    assert task["command"] == ["python", "train.py"]
    assert result["bytes"] == sum(file.stat().st_size for file in published.iterdir())
    assert (result["round"], result["digest"]) == (1, receipt.digest)
    assert result["metrics"] == {"loss": 0.5, "ada": 1.0}
    consent = FileConsentStore(agent.out / "consents").read("digits.north")
    assert task["scripts"] == {"train.py": f"sha256:{hashlib.sha256(SCRIPT.encode()).hexdigest()}"}
    assert task["digest"] == script_digests.combine(consent.spec.allow.scripts)
    assert consent.status.log.startswith("3:")

    folder = RunDir(agent.out)
    os.utime(training := storage.training_folder(folder, offer), (0, 0))
    storage.remove_unneeded(folder, [])
    assert not training.exists()
    assert site_log(agent.out, "--expect", consent.status.log) == 0


@pytest.mark.promise
@pytest.mark.linux
def test_nothing_starts_or_leaves_while_the_log_cannot_be_written(agent: Agent) -> None:
    file, aside = agent.out / "audit/log.jsonl", agent.home / "aside"
    go = agent.home / "go"
    wait = f"    while not os.path.exists({str(go)!r}):\n        time.sleep(0.05)\n"
    (agent.home / "scripts/train.py").write_text(
        SCRIPT.replace("    if os.env", f"{wait}    if os.env")
    )
    file.mkdir(parents=True)
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    with Recorder(port_of(agent)) as wire:
        agent.url = f"http://127.0.0.1:{wire.port}"
        agent.start("--yes")
        until(lambda: reason(agent, offer) == "SiteDiskFailed", 60)
        until(lambda: "cannot start: the audit log" in agent.said, 60)
        assert agent.processes == []
        file.rmdir()
        until(lambda: agent.processes, 60)
        file.rename(aside)
        # Unlike a folder, a link is replaced in one step, so no retry can begin a new log.
        file.symlink_to(agent.home)
        go.touch()
        until(lambda: reason(agent, offer) == "UploadFailing", 60)
        assert "cannot upload: the audit log" in agent.said
        assert not UPLOAD.search(wire.recorded)
        aside.replace(file)
        assert over(agent, offer).state == "Succeeded"
    assert b"audit" not in wire.recorded
    assert read_events(agent.out) == ["consent given", "task", "result"]
    assert site_log(agent.out, "--verify") == 0


@pytest.mark.release
@pytest.mark.parametrize("seed", [1])
def test_every_result_that_began_to_leave_is_logged_despite_random_kills(
    agent: Agent, seed: int
) -> None:
    """In each round, the agent dies either at a random time or at a random request of the upload.
    The proxy checks the log whenever a request of an upload passes."""
    chance, rounds = random.Random(seed), 12
    requests, unlogged, fatal = Counter[int](), list[int](), dict[int, int]()

    def count(data: bytes) -> None:
        for number in map(int, UPLOAD.findall(data)):
            requests[number] += 1
            if requests[number] == fatal.get(number):
                agent.stop(signal.SIGKILL)
            if number not in {entry["round"] for entry in read_entries(agent.out, "result")}:
                unlogged.append(number)

    model, sizes = agent.coordinator.model(), {}
    with Recorder(port_of(agent), count) as wire:
        agent.url = f"http://127.0.0.1:{wire.port}"
        agent.start("--yes")
        for number in range(1, rounds + 1):
            if chance.random() < 0.5:
                fatal[number] = chance.randint(1, 3)
            offer = agent.coordinator.offer("north", model, number=number)
            if number not in fatal:
                time.sleep(chance.uniform(0, 1.5))
                agent.stop(signal.SIGKILL)
            until(lambda: agent.started[-1].poll() is not None, 60)
            agent.start("--yes")
            until(lambda offer=offer: is_over(agent, offer), 90)
            published = agent.coordinator.root / offer.task.output
            sizes[number] = sum(file.stat().st_size for file in published.iterdir())
            agent.coordinator.withdraw(offer)
        agent.stop(signal.SIGKILL)
    results = read_entries(agent.out, "result")
    print(f"{len(agent.started)} kills, {requests.total()} requests, {len(results)} entries")
    assert unlogged == []
    assert {entry["round"]: entry["bytes"] for entry in results} == sizes
    assert requests.keys() == sizes.keys()
    assert site_log(agent.out, "--verify") == 0
