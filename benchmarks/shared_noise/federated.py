"""Trains with `fedtrain run`, and reads the heads that it leaves."""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import yaml
from safetensors.torch import load_file

from benchmarks.labeling.tasks import MODEL
from benchmarks.shared_noise.banks import BANKS, DELTA, Banks, Scores
from fedtrain.identity.credentials import ParticipantIdentity, write_identity
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from fedtrain.recipes.text_classification.frozen import FeatureHead

PLAIN_ROUNDS, SHARED_ROUNDS = 10, 60
LOCAL_RECIPE = {"steps": 6, "batchSize": 160, "learningRate": 0.04}
"""The defaults, many steps of 8 people, would make local noise look worse than it has to be."""


class Federation:
    def __init__(self, banks: Banks, work: Path) -> None:
        self._banks, self._work = banks, work
        banks.write_files(work / "data")
        keys = [SecretKey.generate(bank) for bank in BANKS]
        self._roster = Roster.from_keys([key.public for key in keys], BANKS[:2], len(BANKS), 1)
        for key in keys:
            write_identity(ParticipantIdentity(key, self._roster), work / "keys" / key.name)

    def train_alone(self) -> Scores:
        outs = [self._run(bank, {"rounds": PLAIN_ROUNDS}, [bank]) for bank in BANKS]
        return self._banks.score([self._read_global(out) for out in outs])

    def train_plainly(self) -> Scores:
        return self._score_global(self._run("plain", {"rounds": PLAIN_ROUNDS}, BANKS))

    def train_with_local_noise(self, epsilon: float) -> Scores:
        privacy = {"budget": {"epsilon": epsilon, "delta": DELTA}}
        fields = {"rounds": PLAIN_ROUNDS, "privacy": privacy, "recipe": LOCAL_RECIPE}
        return self._score_global(self._run(f"local-{epsilon:g}", fields, BANKS))

    def train_with_shared_noise(self, epsilon: float) -> tuple[Scores, Scores]:
        """The scores of the global model, and those of each bank's adapted model."""
        privacy = {
            "budget": {"epsilon": epsilon, "delta": DELTA},
            "noise": "Shared",
            "roster": self._roster.fingerprint,
            "keyHolders": list(self._roster.holders),
        }
        fields = {"rounds": SHARED_ROUNDS, "privacy": privacy, "strategy": {"name": "FedAdam"}}
        fields["personalization"] = {"fineTune": {}}
        out = self._run(f"shared-{epsilon:g}", fields, BANKS)
        adapted = []
        for bank in BANKS:
            (file,) = out.glob(f"scratch/{bank}/*/{bank}/personal/*/model.safetensors")
            adapted.append(self._read_head(file))
        return self._score_global(out), self._banks.score(adapted)

    def _score_global(self, out: Path) -> Scores:
        return self._banks.score([self._read_global(out)] * len(BANKS))

    def _run(self, name: str, fields: dict[str, Any], banks: Sequence[str]) -> Path:
        data = {"files": ["train.csv"], "testFiles": ["test.csv"]}
        participants = [
            {"name": bank, "data": {"claimName": bank}, "scratch": {"claimName": f"{bank}-own"}}
            for bank in banks
        ]
        options = [f"--claim={bank}={self._work / 'data' / bank}" for bank in banks]
        if "roster" in fields.get("privacy", {}):
            participants = [one | {"identity": {"secretName": one["name"]}} for one in participants]
            options += [f"--secret={bank}={self._work / 'keys' / bank}" for bank in banks]
        recipe = {"name": "TextClassification", "freezeBase": True, "labels": self._banks.labels}
        recipe["data"] = data | ({"oneRecordPerPatient": True} if "privacy" in fields else {})
        spec = fields | {
            "pods": "Resident",
            "model": {"base": {"hub": MODEL}},
            "recipe": recipe | fields.get("recipe", {}),
            "quorum": {"minimum": len(banks)},
            "participants": participants,
        }
        kind = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
        manifest, out = self._work / f"{name}.yaml", self._work / name
        manifest.write_text(yaml.safe_dump(kind | {"metadata": {"name": name}, "spec": spec}))
        command = [sys.executable, "-m", "fedoperator.cli", "run", str(manifest), f"--out={out}"]
        options += ["--quiet", f"--jobs={len(banks)}"]
        subprocess.run(command + options, check=True, timeout=3600)
        return out

    def _read_global(self, out: Path) -> FeatureHead:
        status = yaml.safe_load((out / "status.yaml").read_text())
        done, planned = status["progress"].split("/")
        assert done == planned, status["message"]
        return self._read_head(out / "exchange" / status["globalModel"]["path"])

    def _read_head(self, file: Path) -> FeatureHead:
        head = self._banks.create_head()
        head.load_state_dict(load_file(file))
        return head
