"""`fedtrain site run` does the work that a real gateway offers, and leaves nothing behind."""

import io
import json
import os
import pty
import resource
import select
import shutil
import signal
import stat
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import yaml

from fedoperator.cli import main
from fedoperator.local import processes
from fedoperator.objects.remote import Offer, Progress
from fedoperator.sites import keys
from fedtrain.contract import Role
from tests.nightly import nightly
from tests.sites.clock import ahead
from tests.support.coordinator import PATHS, Coordinator, until

pytestmark = pytest.mark.processes

SCRIPT = '''
"""Adds 1 to every number of the model."""

import os
import time

import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(1000, np.float32)}


def evaluate(model):
    return {"loss": float((model["w"] ** 2).mean()), "samples": 3}


for rnd in rounds(model, evaluate=evaluate):
    time.sleep(float(os.environ.get("SLEEP", "0")))
    if os.environ.get("RAISES"):
        raise ValueError("patient Ada is missing")
    model["w"] += 1
    rnd.submit(samples=10, metrics={"loss": 0.5, "ada": 1.0})
'''


@dataclass
class Agent:
    """The agent of the site north, in a folder of its own."""

    coordinator: Coordinator
    home: Path
    started: list[subprocess.Popen[bytes]] = field(default_factory=list)
    url: str = ""
    """The address of a relay to the gateway, if the agent uses one."""

    def __post_init__(self) -> None:
        (self.home / "scripts").mkdir(parents=True)
        (self.home / "scripts" / "train.py").write_text(SCRIPT)
        self.out.mkdir()
        self.coordinator.know("north")
        (self.out / "key").write_text(self.coordinator.keys["north"])

    @property
    def out(self) -> Path:
        return self.home / "out"

    def start(
        self, *options: str, terminal: int | None = None, **environment: str
    ) -> subprocess.Popen[bytes]:
        """Start the agent. terminal: the file descriptor of the agent's terminal, if a person can
        answer questions there.
        """
        scripts = str(self.home / "scripts")
        command = [sys.executable, "-m", "fedoperator.cli", "site", "run"]
        command.append(self.url or self.coordinator.url)
        command += ["--name=north", f"--scripts={scripts}", f"--out={self.out}", *options]
        with (self.home / "said").open("a") as output:
            process = subprocess.Popen(
                command,
                env={**os.environ, "PYTHONPATH": PATHS, **environment},
                stdin=terminal or subprocess.DEVNULL,
                stdout=terminal or output,
                stderr=terminal or output,
            )
        self.started.append(process)
        return process

    @property
    def said(self) -> str:
        """All that the agents have printed."""
        return (self.home / "said").read_text()

    def stop(self, number: int = signal.SIGINT) -> None:
        """Send a signal to the agent that was started last, and wait for the agent's end."""
        self.started[-1].send_signal(number)
        self.started[-1].wait(timeout=30)

    @property
    def processes(self) -> list[int]:
        return processes.marked(str(self.out / "children"))

    def close(self) -> None:
        for process in self.started:
            if process.poll() is None:
                process.kill()
            process.wait()
        processes.kill(str(self.out / "children"))


@pytest.fixture
def agent(
    coordinator: Coordinator, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Agent]:
    """An agent that connects to the gateway that all tests share. Each test has a training of its
    own.
    """
    monkeypatch.setattr(coordinator, "uid", str(uuid.uuid4()))
    made = Agent(coordinator, tmp_path / "site")
    yield made
    made.close()
    assert coordinator.process is not None
    # Continue the gateway if the test has paused it.
    coordinator.process.send_signal(signal.SIGCONT)
    for offered in (coordinator.out / "children").iterdir():
        shutil.rmtree(offered)


def is_over(agent: Agent, offer: Offer) -> bool:
    progress = agent.coordinator.progress(offer)
    return progress is not None and progress.over


def over(agent: Agent, offer: Offer) -> Progress:
    """Wait for the end of the offered work, and return its last progress."""
    until(lambda: is_over(agent, offer), 60)
    progress = agent.coordinator.progress(offer)
    assert progress is not None
    return progress


def reason(agent: Agent, offer: Offer) -> str:
    """The reason why the offered work waits, or an empty text."""
    progress = agent.coordinator.progress(offer)
    return "" if progress is None else progress.reason


def test_the_agent_makes_trains_and_evaluates_models(agent: Agent) -> None:
    model = agent.coordinator.model()
    offers = [
        agent.coordinator.offer("north", None, role=Role.INIT, number=0, attempt=2),
        agent.coordinator.offer("north", model),
        agent.coordinator.offer("north", model, role=Role.EVALUATE, number=0),
    ]
    agent.start("--yes")
    assert [over(agent, offer).state for offer in offers] == ["Succeeded"] * 3
    until(lambda: agent.said.count(" sent ") == 3)
    does = "makes the initial model", "trains", "evaluates the global model"
    for line in (*does, "fetches the global model"):
        assert agent.said.count(f": north {line}") == 1, agent.said
    agent.stop()
    assert agent.processes == []


def test_killed_at_every_stage_it_sends_the_output_in_the_end(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    child = agent.out / "children" / offer.id / "child.json"
    stages: list[Callable[[], object]] = [
        lambda: list(agent.out.glob("exchange/*/global/*/*")),
        lambda: agent.processes,
        lambda: child.exists() and "Succeeded" in child.read_text(),
        lambda: list(agent.out.glob("sent/*")),
    ]
    for is_reached in stages:
        agent.start("--yes")
        until(lambda reached=is_reached: reached() or is_over(agent, offer), 60)
        agent.stop(signal.SIGKILL)
    agent.start("--yes")
    assert over(agent, offer).state == "Succeeded"
    assert (agent.coordinator.root / offer.task.output / "update.safetensors").exists()


def test_a_model_that_a_disk_has_damaged_is_fetched_again(agent: Agent) -> None:
    model = agent.coordinator.model()
    agent.start("--yes")
    assert over(agent, agent.coordinator.offer("north", model)).state == "Succeeded"
    (file,) = agent.out.glob("exchange/*/global/*/*/model.safetensors")
    data = file.read_bytes()
    file.write_bytes(data[:-1] + bytes([data[-1] ^ 1]))
    second = agent.coordinator.offer("north", model, attempt=2)
    assert over(agent, second).reason == "BaseDigestMismatch"
    third = agent.coordinator.offer("north", model, attempt=3)
    assert over(agent, third).state == "Succeeded"
    assert file.read_bytes() == data


def test_a_new_gateway_hears_of_work_that_went_on_without_it(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start("--yes", SLEEP="3")
    until(lambda: "trains" in agent.said)
    agent.coordinator.kill()
    child = agent.out / "children" / offer.id / "child.json"
    until(lambda: "Succeeded" in child.read_text())
    agent.coordinator.start()
    assert over(agent, offer).state == "Succeeded"


@pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler")
def test_a_site_whose_clock_is_a_day_ahead_works_as_usual(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start("--yes", **ahead(agent.home, 24 * 3600))
    assert over(agent, offer).state == "Succeeded"
    child = json.loads((agent.out / "children" / offer.id / "child.json").read_text())
    assert datetime.fromisoformat(child["createdAt"]) > datetime.now(UTC) + timedelta(hours=23)


def test_the_text_of_an_exception_stays_at_the_site(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start("--yes", RAISES="1")
    progress = over(agent, offer)
    assert (progress.state, progress.reason) == ("Failed", "ScriptFailed")
    assert "Ada" not in (agent.coordinator.home(offer) / "state.json").read_text()
    until(lambda: "patient Ada is missing" in agent.said)


def test_withdrawn_work_ends_and_its_files_go(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start("--yes", SLEEP="60")
    until(lambda: agent.processes, 30)
    agent.coordinator.withdraw(offer)
    until(lambda: not agent.processes, 30)
    until(lambda: not list((agent.out / "children").iterdir()))
    assert not list((agent.out / "exchange").glob("*/updates/north/*"))


def test_the_first_start_makes_a_key_and_prints_its_site(agent: Agent) -> None:
    shutil.rmtree(agent.out)
    agent.start()
    until(lambda: "refuses the site's key" in agent.said)
    key = agent.out / "key"
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    assert stat.S_IMODE(agent.out.stat().st_mode) == 0o700
    document = yaml.safe_load(agent.said.partition("---\n")[2].partition("\n\n")[0])
    assert document["kind"] == "FederatedSite"
    assert document["metadata"] == {"name": "north"}
    assert document["spec"]["keys"] == [keys.digest_of(key.read_text().strip())]
    agent.coordinator.keys["north"] = key.read_text().strip()
    agent.coordinator.know()
    until(lambda: "connected to the gateway as north" in agent.said)


def consent(agent: Agent, *options: str) -> None:
    """Answer the request for consent with `fedtrain consent`, as the owner of the data."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stdin", io.StringIO("yes\n"))
        assert main.main(["consent", "digits.north", f"--out={agent.out}", *options]) == 0


def test_nothing_runs_before_consent_and_withdrawn_consent_ends_it(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start(SLEEP="60")
    until(lambda: reason(agent, offer) == "ConsentMissing")
    assert f"to answer, run `fedtrain consent digits.north --out {agent.out}`" in agent.said
    assert agent.processes == []
    assert not list(agent.out.glob("exchange/*"))
    consent(agent)
    until(lambda: agent.processes, 30)
    consent(agent, "--refuse")
    until(lambda: reason(agent, offer) == "ConsentWithdrawn", 30)
    until(lambda: not agent.processes, 30)
    assert not list(agent.coordinator.root.glob("updates/north/*/*"))


def test_another_command_runs_only_after_new_consent(agent: Agent) -> None:
    model = agent.coordinator.model()
    agent.start()
    first = agent.coordinator.offer("north", model)
    until(lambda: reason(agent, first) == "ConsentMissing")
    consent(agent)
    assert over(agent, first).state == "Succeeded"
    command = "python", "train.py", "--again"
    second = agent.coordinator.offer("north", model, attempt=2, command=command)
    until(lambda: reason(agent, second) == "ConsentMissing")
    progress = agent.coordinator.progress(second)
    assert progress is not None
    assert progress.message.startswith('command: the request has ["python", "train.py", "--again"]')
    assert agent.processes == []


def test_consent_that_is_withdrawn_while_the_output_travels_stops_it(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    child = agent.out / "children" / offer.id / "child.json"
    gateway = agent.coordinator.process
    assert gateway is not None
    agent.start("--yes", SLEEP="3")
    until(lambda: (progress := agent.coordinator.progress(offer)) and progress.state == "Ready", 30)
    gateway.send_signal(signal.SIGSTOP)
    until(lambda: "Succeeded" in child.read_text(), 30)
    consent(agent, "--refuse")
    until(lambda: not child.exists())
    gateway.send_signal(signal.SIGCONT)
    until(lambda: "ConsentWithdrawn" in (agent.coordinator.home(offer) / "state.json").read_text())
    assert not list(agent.coordinator.root.glob("updates/north/*/1"))


def test_a_second_agent_is_refused_and_ctrl_c_ends_the_first_even_if_the_gateway_hangs(
    agent: Agent,
) -> None:
    first = agent.start("--yes")
    until(lambda: "connected" in agent.said)
    before = agent.said
    assert agent.start("--yes").wait(timeout=30) == 1
    added = agent.said.removeprefix(before)
    assert added.startswith("another `fedtrain site run` uses")
    assert len(added.splitlines()) == 1
    assert agent.coordinator.process is not None
    agent.coordinator.process.send_signal(signal.SIGSTOP)
    agent.coordinator.offer("north", agent.coordinator.model())
    first.send_signal(signal.SIGINT)
    assert first.wait(timeout=10) == 130
    assert "run the same command again to go on" in agent.said


def test_a_full_disk_ends_the_agent_with_a_sentence(agent: Agent) -> None:
    process = agent.start("--yes")
    until(lambda: "connected" in agent.said)
    # The agent can write no file above 500 bytes, and the request for consent is larger.
    resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (500, 500))
    agent.coordinator.offer("north", agent.coordinator.model())
    assert process.wait(timeout=30) == 1
    assert agent.said.splitlines()[1].startswith("no space is left in")
    assert len(agent.said.splitlines()) == 2


@nightly  # `make test` answers the agent's question in test_together.py
def test_on_a_terminal_the_agent_asks_and_saves_the_answer(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    ours, theirs = pty.openpty()
    agent.start(terminal=theirs)
    said = b""
    while b"Allow?" not in said:
        assert select.select([ours], [], [], 30)[0], said
        said += os.read(ours, 4096)
    assert b'"python", "train.py"' in said
    assert agent.processes == []
    os.write(ours, b"y\n")
    assert over(agent, offer).state == "Succeeded"
    os.close(ours)
    os.close(theirs)


def test_a_refusal_ends_work_whose_offer_the_coordinator_has_made_unreadable(agent: Agent) -> None:
    offer = agent.coordinator.offer("north", agent.coordinator.model())
    agent.start("--yes", SLEEP="600")
    until(lambda: agent.processes, 30)
    agent.coordinator.kill()
    answer = json.dumps({"mark": "1", "work": {offer.id: {"offer": {"version": 99}}}}).encode()

    def answer_as_a_dishonest_gateway() -> bool:
        if select.select([agent.coordinator.listening], [], [], 1)[0]:
            with agent.coordinator.listening.accept()[0] as connection:
                connection.settimeout(30)
                connection.recv(65536)
                connection.sendall(b"HTTP/1.0 200 OK\r\n\r\n" + answer)
        return "refuses the work" in agent.said

    try:
        until(answer_as_a_dishonest_gateway, 30)
        consent(agent, "--refuse")
        until(lambda: not agent.processes, 30)
    finally:
        agent.coordinator.start()
