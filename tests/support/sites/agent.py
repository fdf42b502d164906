"""Runs `fedtrain site run` in a subprocess, connected to a test gateway."""

import os
import signal
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import PATHS, Coordinator, until
from fedoperator.protocol.offers import Offer, Progress
from fedoperator.runtime import processes
from fedtrain.common import locks

HURRIED = ("-P", str(Path(__file__).with_name("hurried_agent.py")))
"""Python's arguments to run the module after them with short intervals between records."""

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
FORGES = '''
"""Writes both of the launcher's files itself, with every figure, and then hangs."""

import json, os, time
from pathlib import Path

from fedtrain.contract import decode_task, progress_file, task_id

task = decode_task(os.environ["FEDTRAIN_TASK"])
record = {"uid": task.uid, "task": task_id(task), "stage": "Training", "step": 7, "total": 9}
record |= {"loss": 0.25, "speed": 40, "unit": "Tokens", "gpu_memory": 2**30}
record |= {"seconds_left": 261000, "seconds_idle": 0}
time.sleep(0.2)  # the launcher writes once, and not again while the script reports nothing
for for_owner in (False, True):
    name = progress_file(task.role, for_owner=for_owner)
    Path(os.environ["FEDTRAIN_PROGRESS"], name).write_text(json.dumps(record))
time.sleep(600)
'''


@contextmanager
def pause_process(process: subprocess.Popen[bytes]) -> Iterator[None]:
    """Freeze a process that is not forked, so that it changes no file."""
    process.send_signal(signal.SIGSTOP)
    try:
        until(lambda: os.waitpid(process.pid, os.WUNTRACED | os.WNOHANG)[0])
        yield
    finally:
        process.send_signal(signal.SIGCONT)


@dataclass
class Agent:
    """The agent of the site north, in a folder of its own."""

    coordinator: Coordinator
    home: Path
    started: list[subprocess.Popen[bytes]] = field(default_factory=list)
    url: str = ""
    """The address of a relay to the gateway, if the agent uses one."""
    program: tuple[str, ...] = ("-m", "fedoperator.cli")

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
        command = [sys.executable, *self.program, "site", "run"]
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

    @contextmanager
    def pause(self) -> Iterator[None]:
        """Freeze the agent that was started last, but not with the lock that an answer needs."""
        with ExitStack() as stack:
            with locks.hold_lock(self.out / "consents/.lock"):
                stack.enter_context(pause_process(self.started[-1]))
            yield

    @property
    def processes(self) -> list[int]:
        return processes.find_marked(str(self.out / "children"))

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
    # The gateway may still be storing a last report, so deleting a folder could fail.
    withdrawn = Path(tempfile.mkdtemp(dir=tmp_path))
    for offered in (coordinator.out / "children").iterdir():
        offered.rename(withdrawn / offered.name)


def is_over(agent: Agent, offer: Offer) -> bool:
    progress = agent.coordinator.progress(offer)
    return progress is not None and progress.is_finished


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
