"""Runs the agent of a site, with a training script that needs only numpy."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from benchmarks.federations import watching
from benchmarks.harness.coordinator import UID, Coordinator
from fedtrain import contract

SCRIPT = """
import os, time
import numpy as np
from fedtrain import rounds

model = {"w": np.zeros(int(os.environ["NUMBERS"]), np.float32)}
for rnd in rounds(model):
    model["w"] += 1
    time.sleep(float(os.environ["SECONDS"]))
    rnd.submit(samples=10)
"""
"""The participant's training script, which needs only numpy."""


class Site:
    """The running agent of a site, in the folder `home`. url: the address at which the agent finds
    the gateway.
    """

    def __init__(self, coordinator: Coordinator, name: str, home: Path, url: str) -> None:
        self.name, self.home, self.url = name, home, url
        self.exchange = home / "out/exchange" / contract.training_folder(coordinator.training, UID)
        self.log = home / "agent.log"
        self.process: subprocess.Popen[bytes]

    @property
    def pid(self) -> int:
        return self.process.pid


@contextlib.contextmanager
def site(
    coordinator: Coordinator,
    name: str,
    home: Path,
    url: str,
    *options: str,
    numbers: int,
    seconds: float = 0.0,
) -> Iterator[Site]:
    """Run the agent of a new site while the context lasts. The agent is connected to the gateway
    when the context begins.

    numbers: the number of values in the model. seconds: how long the script takes to train a round.
    """
    made = Site(coordinator, name, home, url)
    (home / "out").mkdir(parents=True)
    (home / "train.py").write_text(SCRIPT)
    coordinator.know(name)
    (home / "out/key").write_text(coordinator.keys[name])
    command = [sys.executable, "-m", "fedoperator.cli", "site", "run", url, f"--name={name}"]
    command += [f"--scripts={home}", f"--out={home / 'out'}", "--yes", *options]
    variables = {"NUMBERS": str(numbers), "SECONDS": str(seconds), "OMP_NUM_THREADS": "1"}
    made.process = watching.start(command, home, os.environ | variables, "agent")
    try:
        watching.until(lambda: "connected" in made.log.read_text(), 120, "the agent's start")
        yield made
    finally:
        made.process.terminate()
        made.process.wait(timeout=60)
