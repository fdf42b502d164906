"""Runs `fedtrain run` with CUDA tensors on machines with different numbers of simulated GPUs."""

import contextlib
import json
import os
import subprocess
import sys
from itertools import combinations
from pathlib import Path

import pytest

from devcluster import simulated_gpu
from tests.support.local.federation import Federation

pytestmark = [pytest.mark.gpu, pytest.mark.release]

SCRIPT = """
import json, os, time
import torch
from fedtrain import rounds

model = torch.nn.Linear(2, 1).cuda()
use = {"card": os.environ["CUDA_VISIBLE_DEVICES"], "since": time.monotonic(), "rounds": []}
for rnd in rounds(model):
    model(torch.ones(2, device="cuda")).sum().backward()
    with torch.no_grad():
        model.weight -= model.weight.grad
    rnd.submit(samples=1)
    use["rounds"].append([rnd.number, rnd.participant])
    with open(f"use-{os.getpid()}.json", "w") as file:
        json.dump(use | {"until": time.monotonic(), "visible": torch.cuda.device_count()}, file)
"""


def simulate(monkeypatch: pytest.MonkeyPatch, count: int) -> dict[str, str]:
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    return simulated_gpu.build_environment(count=count)


@pytest.mark.parametrize("count", [0, 4])
def test_the_driver_is_asked_for_the_gpus(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    code = "from fedoperator.runtime.gpu_discovery import find_gpus; print(*find_gpus())"
    environment = simulate(monkeypatch, count) | {"PYTHONPATH": os.pathsep.join(sys.path)}
    found = subprocess.check_output([sys.executable, "-c", code], env=environment, timeout=120)
    assert found.decode().split() == [str(index) for index in range(count)]


@pytest.mark.parametrize("count", [1, 2, 4])
@pytest.mark.parametrize("pods", ["PerRound", "Resident"])
def test_three_participants_train_on_cards_of_their_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count: int, pods: str
) -> None:
    trainer = {"command": ["python", "train.py"], "resources": {"limits": {"nvidia.com/gpu": 1}}}
    with contextlib.closing(Federation(tmp_path)) as federation:
        (tmp_path / "train.py").write_text(SCRIPT)
        federation.of({name: [] for name in "abc"}, trainer=trainer, pods=pods)
        result = federation.run("--jobs=4", "--give-up-after=1s", **simulate(monkeypatch, count))
    assert result.returncode == 0, result.stderr
    uses = [json.loads(path.read_text()) for path in tmp_path.glob("use-*.json")]
    trained = sorted(one for use in uses for one in use["rounds"])
    assert trained == [[number, name] for number in (1, 2) for name in "abc"]
    assert {use["visible"] for use in uses} == {1}
    assert len({use["card"] for use in uses}) == min(count, 3)
    assert len(uses) == (3 if (count, pods) == (4, "Resident") else 6)
    for first, second in combinations(sorted(uses, key=lambda use: use["since"]), 2):
        assert first["card"] != second["card"] or first["until"] < second["since"]
