"""With a copy for each pod, a training makes the same models as with a shared folder."""

import json
import subprocess
import sys

import pytest
import yaml

from tests.support.docs import ROOT
from tests.support.local.identities import seal
from tests.support.tiers import for_release

pytestmark = [pytest.mark.processes, pytest.mark.linux]

SEALED = {"strategy": {"normBound": 100.0}, "weight": {"by": "Uniform"}, "quorum": {"minimum": 3}}

TWO_RANKS = """
import torch
from torch import distributed, nn
from torch.distributed.fsdp import fully_shard
from fedtrain import rounds

distributed.init_process_group("gloo")
torch.manual_seed(0)
model = fully_shard(nn.Sequential(nn.Linear(8, 33), nn.Tanh(), nn.Linear(33, 2)))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
for rnd in rounds(model, optimizer=optimizer):
    x = torch.randn(16, 8, generator=torch.Generator().manual_seed(rnd.number))
    optimizer.zero_grad()
    nn.functional.mse_loss(model(x), x[:, :2]).backward()
    optimizer.step()
    rnd.submit(samples=16)
    distributed.barrier()
"""

VARIANTS = {
    "resident": {},
    "per-round": {"pods": "PerRound"},
    "shards": {
        "strategy": {"name": "FedAdam"},
        "compression": {"codec": "Int8"},
        "aggregation": {"shards": 2},
    },
    "baselines": {
        "evaluation": {"baselines": ["Initial", "Alone"]},
        "personalization": {"fineTune": {}},
        "output": {"claimName": "models"},
    },
    "sampled": {"selection": {"fraction": 0.6}, "rounds": 4},
    "sealed-resident": SEALED,
    "sealed-per-round": SEALED | {"pods": "PerRound"},
    "two-ranks": {
        "participants": [{"name": "north"}],
        "evaluation": None,
        "trainer": {"image": "none", "command": ["torchrun", "train.py"], "processesPerNode": 2},
    },
}
QUICK = ("resident", "sealed-per-round")


def train(folder, variant, program):
    folder.mkdir()
    training = yaml.safe_load((ROOT / "examples/hello.yaml").read_text())
    spec = training["spec"] | {"rounds": 2, "retries": 0, "seed": 1} | VARIANTS[variant]
    spec["participants"] = [
        one | {"scratch": {"claimName": one["name"]}} for one in spec["participants"]
    ]
    # The hub serves no local run, unless `tests.support.served` starts it.
    spec["exchange"] = {"size": "1Gi", "access": "Served"}
    flags = seal(folder, spec) if variant.startswith("sealed") else []
    training["spec"] = {name: value for name, value in spec.items() if value is not None}
    (folder / "training.yaml").write_text(json.dumps(training))
    (folder / "train.py").write_text(TWO_RANKS)
    words = ["run", "training.yaml", "--out=out", "--jobs=8", *flags]
    subprocess.run([sys.executable, "-m", program, *words], cwd=folder, check=True, timeout=280)
    (manifest,) = folder.glob(f"out/exchange/*/global/{spec['rounds']}/[0-9]/manifest.json")
    return json.loads(manifest.read_text())["digest"]


@pytest.mark.parametrize(
    "variant", [pytest.param(one, marks=() if one in QUICK else for_release) for one in VARIANTS]
)
def test_the_model_is_the_same(tmp_path, variant, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", ":".join(str(ROOT / p) for p in ("operator", "trainer", "")))
    served = train(tmp_path / "served", variant, "tests.support.served")
    assert served == train(tmp_path / "mounted", variant, "fedoperator.cli")
    assert list(tmp_path.glob("*/out/copies/north/pods")) == [
        tmp_path / "served/out/copies/north/pods"
    ]
    assert not list(tmp_path.glob("served/out/copies/**/*.safetensors"))
