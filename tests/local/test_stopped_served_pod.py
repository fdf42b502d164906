"""A served pod that is stopped at any moment after it has saved its update costs no training."""

import json
import random
import signal
import subprocess
import sys

import pytest

from tests.support.docs import ROOT
from tests.support.local.identities import NAMES, seal
from tests.support.stopping import STOPS_ENV
from tests.support.tiers import for_release

pytestmark = [pytest.mark.processes, pytest.mark.linux]

PLAIN = """
import numpy as np
from fedtrain import rounds
from tests.support import stopping

stopping.install()
model = {"w": np.zeros(1000, np.float32)}
for rnd in rounds(model):
    for step in range(3):
        rnd.state["steps"] = rnd.state.get("steps", 0) + 1
        model["w"] += rnd.state["steps"] * len(rnd.participant) / 100
        with open(f"steps-{rnd.participant}", "a") as file:
            file.write(str(rnd.number))
    rnd.submit(samples=1)
"""

PRIVATE = """
import torch
from fedtrain import rounds
from tests.support import stopping

stopping.install()
model = torch.nn.Linear(4, 1)
data = torch.utils.data.TensorDataset(torch.ones(300, 4))
for rnd in rounds(model):
    with open(f"steps-{rnd.participant}", "a") as file:
        file.write(str(rnd.number) * 3)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    loss = lambda model, record: model(record[0]).square().sum()
    rnd.train_privately(model, optimizer, data, loss=loss, patients=None, batch=100)
    rnd.submit(samples=len(data))
"""

SEALED = {"strategy": {"normBound": 100.0}, "weight": {"by": "Uniform"}, "quorum": {"minimum": 3}}
OPERATIONS = {"PerRound": 24, "Resident": 12}
"""A few more than a pod makes between saving its update and reporting it."""


def train(folder, pods, has_budget, is_sealed, stops):
    """Run two rounds, and return the digest of the last model."""
    folder.mkdir()
    names = NAMES if is_sealed else NAMES[:1]
    spec = {
        "rounds": 2,
        "seed": 1,
        "pods": pods,
        "participants": [{"name": name, "scratch": {"claimName": name}} for name in names],
        "exchange": {"size": "1Gi", "access": "Served"},
        "trainer": {"image": "none", "command": ["python", "train.py"]},
    }
    spec["trainer"]["env"] = [{"name": STOPS_ENV, "value": str(folder)}]
    flags = []
    if is_sealed:
        spec |= SEALED
        flags = seal(folder, spec)
    if has_budget:
        spec.setdefault("privacy", {})["budget"] = {"epsilon": 8, "delta": 1e-5}
    kind = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    (folder / "t.yaml").write_text(json.dumps(kind | {"metadata": {"name": "t"}, "spec": spec}))
    (folder / "train.py").write_text(PRIVATE if has_budget else PLAIN)
    (folder / "plan.json").write_text(json.dumps(stops))
    words = ["-m", "tests.support.served", "run", "t.yaml", "--out=out", "--jobs=8", *flags]
    subprocess.run([sys.executable, *words], cwd=folder, check=True, timeout=280)
    (manifest,) = folder.glob("out/exchange/*/global/2/[0-9]/manifest.json")
    return json.loads(manifest.read_text())["digest"]


CASES = [
    (pods, has_budget, is_sealed)
    for has_budget in (False, True)
    for is_sealed in (False, True)
    for pods in ("PerRound", "Resident")
]
QUICK = (0, 3, 5)


@pytest.mark.promise
@pytest.mark.parametrize(
    "seed", [pytest.param(one, marks=() if one in QUICK else for_release) for one in range(16)]
)
def test_no_step_is_repeated_and_no_round_is_charged_twice(tmp_path, monkeypatch, seed):
    monkeypatch.setenv("PYTHONPATH", ":".join(str(ROOT / p) for p in ("operator", "trainer", "")))
    pods, has_budget, is_sealed = case = CASES[seed % len(CASES)]
    chance = random.Random(seed)
    stops = [
        (chance.randrange(OPERATIONS[pods]), chance.choice([signal.SIGKILL] * 3 + [signal.SIGTERM]))
        for _ in range(chance.choice([1, 2]))
    ]
    print(case, stops)
    digest = train(folder := tmp_path / "stopped", pods, has_budget, is_sealed, stops)
    assert (folder / "stopped-1").exists()
    assert (folder / "steps-north").read_text() == "111222"
    if has_budget:
        (ledger,) = folder.glob("out/**/north/**/ledger.json")
        lines = json.loads(ledger.read_text())["lines"]
        assert [line["round"] for line in lines] == [1, 2]
    else:
        assert digest == train(tmp_path / "calm", pods, has_budget, is_sealed, [])
