"""Runs a small training of an adapter, and a second one that continues from it."""

from pathlib import Path

import numpy as np
import yaml
from safetensors.numpy import load_file

from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from tests.support.sealing_commands import ABOUT, ended

SCRIPT = """\
import json, os
import numpy as np
from fedtrain import adapter_rank, rounds

rank = adapter_rank(1)
model = {
    "q.lora_A.weight": np.random.default_rng().normal(size=(rank, 6)).astype(np.float32),
    "q.lora_B.weight": np.zeros((5, rank), np.float32),
}
config = {"r": rank, "lora_alpha": int(os.environ.get("ALPHA", 4))}
for rnd in rounds(model, files={"adapter_config.json": json.dumps(config)}):
    model["q.lora_B.weight"] += 0.01
    rnd.submit(samples=10)
"""


def seal(folder: Path, holders: str = "ab") -> tuple[dict, list[str]]:
    """The fields and the options of a training in which a, b and c seal their updates, or without
    key holders only sign them."""
    secrets = {name: SecretKey.generate(name) for name in "abc"}
    roster = Roster.from_keys([secret.public for secret in secrets.values()], list(holders))
    (folder / "roster.json").write_text(roster.to_json())
    for name, secret in secrets.items():
        write_identity(ParticipantIdentity(secret, roster), folder / name)
    spec = {
        "privacy": {"roster": roster.fingerprint, "keyHolders": list(holders) or None},
        "strategy": {"normBound": 1.0},
        "weight": {"by": "Uniform"},
        "quorum": {"minimum": 3},
        "participants": [
            {"name": name, "identity": {"secretName": name}, "scratch": {"claimName": name}}
            for name in secrets
        ],
    }
    return spec, [f"--secret={name}={name}" for name in secrets]


def an_adapter(folder: Path, aggregation: str) -> dict:
    (folder / "train.py").write_text(SCRIPT)
    (folder / "base").mkdir()
    (folder / "base" / "weights.txt").write_text("1 2 3")
    return {
        "rounds": 1,
        "trainer": {"command": ["python", "train.py"]},
        "participants": [{"name": "a"}],
        "model": {"base": {"claimName": "base"}},
        "adapters": {"aggregation": aggregation, "rank": 2},
    }


def train(folder: Path, name: str, spec: dict, *options: str, earlier: str | None = None, sites=()):
    """Run `spec` under this name. With `earlier`, model.from is the only field that is added."""
    spec = spec | {"model": spec["model"] | {"from": earlier}} if earlier else spec
    document = {**ABOUT, "kind": "FederatedTraining", "metadata": {"name": name}, "spec": spec}
    (folder / f"{name}.yaml").write_text(yaml.safe_dump_all([document, *sites]))
    words = ("run", f"{name}.yaml", f"--out=runs/{name}-out", "--claim=base=base", *options)
    return ended(folder, *words)


def load_model(folder: Path, name: str, number: int) -> dict[str, np.ndarray]:
    (file,) = folder.glob(f"runs/{name}-out/exchange/*/global/{number}/1/model.safetensors")
    return load_file(file)
