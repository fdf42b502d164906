"""Runs the paper's task with fedtrain or with Flower's simulation, and measures the cost."""

import gzip
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from benchmarks.federations import environments, flower, watching
from benchmarks.simulation.scripts import task
from fedoperator import FederatedTraining
from fedoperator.notebook import LocalRun

SCRIPTS = Path(__file__).parent / "scripts"
FRAMEWORKS = {"NumPy": "with_numpy.py", "torch": "with_torch.py"}
FILES = {
    "train-images": "train-images-idx3-ubyte.gz",
    "train-labels": "train-labels-idx1-ubyte.gz",
    "t10k-images": "t10k-images-idx3-ubyte.gz",
    "t10k-labels": "t10k-labels-idx1-ubyte.gz",
}
_LIMIT = 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    rounds: int
    accuracy: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """processor and wall: seconds from the command to the last score. memory: the largest sum of
    the processes' PSS."""

    outcome: Outcome
    processor: float
    wall: float
    memory: int


def prepare_folder(folder: Path, mnist: Path, framework: str) -> None:
    """Copy the scripts to `folder`, and MNIST as arrays that a client can map into its memory."""
    shutil.copytree(SCRIPTS, folder, dirs_exist_ok=True)
    shutil.copy(SCRIPTS / FRAMEWORKS[framework], folder / "network.py")
    for name, file in FILES.items():
        data = gzip.decompress((mnist / file).read_bytes())
        # An IDX file has four bytes of type and rank, then its lengths, then its values.
        lengths = np.frombuffer(data, ">i4", count=data[3], offset=4)
        values = np.frombuffer(data, np.uint8, offset=4 + lengths.nbytes)
        if len(lengths) > 1:
            values = values.reshape(lengths[0], -1)
        np.save(folder / f"{name}.npy", values)


def build_training(rounds: int) -> FederatedTraining:
    return FederatedTraining(
        "paper",
        rounds=rounds,
        trainer={"image": "unused", "command": ["python", "train.py"]},
        participants=[f"client-{number}" for number in range(task.CLIENTS)],
        selection={"fraction": task.INVITED / task.CLIENTS},
        evaluation={"by": "client-0"},
        stop={"metric": "accuracy", "target": task.TARGET},
        exchange={"size": "1Gi"},
    )


def run_fedtrain(folder: Path, rounds: int) -> Outcome:
    (folder / "federation.yaml").write_text(build_training(rounds).to_yaml())
    command = [sys.executable, "-m", "fedoperator.cli", "run", "federation.yaml", "--out=out"]
    environment = _build_environment(folder, ours=True)
    if code := watching.start(command, folder, environment, "fedtrain").wait(_LIMIT):
        raise subprocess.CalledProcessError(code, command)
    result = LocalRun(folder / "out").result
    assert result is not None
    return Outcome(rounds=result.round, accuracy=result.metrics["accuracy"])


def run_flower(folder: Path, rounds: int) -> Outcome:
    link = flower.SuperLink(folder, _build_environment(folder), simulated_nodes=task.CLIENTS)
    link.submit(folder / "flower_app", invited=task.INVITED, rounds=rounds)
    return Outcome(**link.await_result(_LIMIT))


SYSTEMS: Mapping[str, Callable[[Path, int], Outcome]] = {
    "fedtrain": run_fedtrain,
    "Flower": run_flower,
}
"""Each function trains in a prepared folder until the target, or for at most so many rounds."""


def measure(system: str, folder: Path, rounds: int) -> Result:
    with watching.Watch(watching.read_pss, interval=0.5) as watch:
        began = time.monotonic()
        outcome = SYSTEMS[system](folder, rounds)
        wall = time.monotonic() - began
    return Result(outcome=outcome, processor=watch.processor, wall=wall, memory=watch.peak)


def _build_environment(folder: Path, *, ours: bool = False) -> dict[str, str]:
    single = {"OMP_NUM_THREADS": "1", "CUDA_VISIBLE_DEVICES": ""}
    return environments.isolate(folder, ours=ours) | single
