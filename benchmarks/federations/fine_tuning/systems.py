"""Runs the plan with fedtrain, Flower or FLARE, and leaves a PEFT adapter in the folder."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.federations import environments, flower, watching
from benchmarks.federations.fine_tuning.plan import Plan

SCRIPTS = Path(__file__).parent / "scripts"
ADAPTER = "adapter"
_LIMIT = 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    """total: seconds from the command to the adapter. in_steps: the mean of the participants'
    seconds in optimizer steps. tokens: those of all steps, without padding. memory: the largest sum
    of the processes' PSS."""

    total: float
    in_steps: float
    tokens: int
    memory: int


def build_training(plan: Plan, pods: str) -> dict[str, Any]:
    recipe = {
        "name": "SFT",
        "data": {"files": ["train.*"]},
        "steps": plan.steps,
        "batchSize": plan.batch_size,
        "learningRate": plan.learning_rate,
        "schedule": "Constant",
        "warmup": 0,
        "loraAlpha": plan.alpha,
    }
    names = [f"p{part}" for part in range(plan.participants)]
    spec = {
        "rounds": plan.rounds,
        "pods": pods,
        "model": {"base": {"claimName": "base"}},
        "recipe": recipe,
        "adapters": {"aggregation": "Factors", "rank": plan.rank},  # as the others average
        "participants": [{"name": name, "data": {"claimName": name}} for name in names],
        "quorum": {"minimum": plan.participants},
    }
    kind = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    return kind | {"metadata": {"name": "bench"}, "spec": spec}


def run_fedtrain(plan: Plan, folder: Path, *, pods: str) -> float:
    (folder / "federation.yaml").write_text(json.dumps(build_training(plan, pods)))
    environment = _build_environment(folder, ours=True)
    paths = [str(folder / "timing"), *environment.get("PYTHONPATH", "").split(os.pathsep)]
    environment["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
    environment["BENCH_DTYPE"] = "bfloat16" if plan.bf16 else "float32"
    options = ["--out=out", f"--jobs={plan.participants}", f"--claim=base={plan.base}"]
    options += [f"--claim=p{part}={plan.data}/{part}" for part in range(plan.participants)]
    fedtrain = [sys.executable, "-m", "fedoperator.cli"]
    began = time.time()
    _run([*fedtrain, "run", "federation.yaml", *options], folder, environment)
    _run([*fedtrain, "export", "out", ADAPTER], folder, environment)
    return time.time() - began


def run_flare(plan: Plan, folder: Path) -> float:
    """The time ends when FLARE's server has saved the last model, which is converted afterwards."""
    environment = _build_environment(folder)
    python = environments.peers()
    environment["PATH"] = os.pathsep.join([str(python.parent), environment["PATH"]])
    began = time.time()
    _run([str(python), "flare_job.py"], folder, environment)
    (saved,) = folder.glob("flare/*/server/simulate_job/app_server/FL_global_model.pt")
    _run([str(python), "flare_model.py", str(saved), ADAPTER], folder, environment)
    return saved.stat().st_mtime - began


def run_flower(plan: Plan, folder: Path) -> float:
    """The time begins with `flwr run`, when the SuperLink is already listening."""
    link = flower.SuperLink(folder, _build_environment(folder), simulated_nodes=plan.participants)
    began = link.submit(folder / "flower_app", invited=plan.participants, rounds=plan.rounds)
    return float(link.await_result(_LIMIT)["finished"]) - began


SYSTEMS: Mapping[str, Callable[[Plan, Path], float]] = {
    "fedtrain-Resident": partial(run_fedtrain, pods="Resident"),
    "FLARE": run_flare,
    "Flower": run_flower,
    "fedtrain-PerRound": partial(run_fedtrain, pods="PerRound"),
}
"""Each function returns the seconds from the system's command to the final adapter."""
DEFAULT = "fedtrain-PerRound"
PEERS = ("FLARE", "Flower")


def measure(system: str, plan: Plan, folder: Path) -> Cost:
    """Run one system in `folder`, which must not exist. Raises ValueError if it skipped steps."""
    shutil.copytree(SCRIPTS, folder)
    (folder / "plan.json").write_text(json.dumps(asdict(plan)))
    with watching.Watch(watching.read_pss, interval=2) as watch:
        total = SYSTEMS[system](plan, folder)
    steps = [line.split() for line in (folder / "steps").read_text().splitlines()]
    if len(steps) != plan.participants * plan.rounds * plan.steps:
        raise ValueError(f"{system} took {len(steps)} steps, which is not what the plan says")
    in_steps = sum(float(seconds) for seconds, _ in steps) / plan.participants
    tokens = sum(int(count) for _, count in steps)
    return Cost(total=total, in_steps=in_steps, tokens=tokens, memory=watch.peak)


def _build_environment(folder: Path, *, ours: bool = False) -> dict[str, str]:
    return environments.isolate(folder, ours=ours) | {
        "OMP_NUM_THREADS": "1",
        "HF_HUB_OFFLINE": "1",
    }


def _run(command: Sequence[str], folder: Path, environment: Mapping[str, str]) -> None:
    if code := watching.start(command, folder, environment, "system").wait(_LIMIT):
        raise subprocess.CalledProcessError(code, command)
