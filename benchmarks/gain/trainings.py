"""Trains members together, pooled or alone with `fedtrain run`, and exports the models."""

import json
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from benchmarks.gain import scoring
from benchmarks.gain.members import Member, Record
from benchmarks.shared_noise.runs import run_training
from fedoperator.cli import main as command

BASE = "HuggingFaceTB/SmolLM2-135M-Instruct"
EPOCHS = 2
FEWEST_STEPS_ALONE = 40
_BATCH = 8
_TIMEOUT = 3 * 3600

Models = dict[str, Path | None]
"""Each member's adapter, or None for the base model."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """What differs from two epochs in ten rounds, with the batch size and rate of `init`."""

    name: str
    rounds: int = 10
    weight: str = "Uniform"
    recipe: dict[str, Any] = field(default_factory=dict)
    fine_tune: dict[str, Any] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Group:
    """Members, and the folder of their trainings."""

    members: Mapping[str, Member]
    work: Path

    def train_together(self, setting: Setting) -> Models:
        out = self._train(setting, self.members)
        return dict.fromkeys(self.members, _export_round(out, setting.rounds))

    def fine_tune(self, setting: Setting) -> Models:
        out = self._train(setting, self.members)
        models: Models = {}
        for name in self.members:
            (folder,) = out.glob(f"scratch/{name}/*/{name}/personal/{setting.rounds}-*")
            models[name] = _export(folder, out / "exports" / name)
        return models

    def train_pooled(self) -> Models:
        records = [record for member in self.members.values() for record in member.train]
        setting = Setting(name="pooled")
        out = self._train(setting, {"pooled": Member(train=records, validation=[], test=[])})
        return dict.fromkeys(self.members, _export_round(out, setting.rounds))

    def train_alone(self, name: str) -> Path:
        """A small member trains for more epochs, so the best of five models is chosen."""
        member = self.members[name]
        setting = Setting(name=f"{name}-alone")
        if EPOCHS * len(member.train) < FEWEST_STEPS_ALONE * _BATCH:
            setting.recipe["steps"] = FEWEST_STEPS_ALONE // setting.rounds
        out = self._train(setting, {name: member})
        latest_first = [_export_round(out, number) for number in range(setting.rounds, 0, -2)]
        return min(latest_first, key=lambda m: statistics.mean(self.score(m, member.validation)))

    def score(
        self, model: Path | None, records: Sequence[Record], metric: str = "loss"
    ) -> list[float]:
        scores = scoring.score(BASE, model, records, self.work / "scores")
        return [getattr(one, metric) for one in scores]

    def _train(self, setting: Setting, members: Mapping[str, Member]) -> Path:
        out = self.work / setting.name
        if (out / "exports").exists():
            return out
        claims = []
        for name, member in members.items():
            folder = self.work / "data" / name
            _write_records(folder / "train.jsonl", member.train)
            # fineTune needs an evaluation, whose scores this benchmark does not use.
            _write_records(folder / "test.jsonl", member.validation[:2])
            claims.append(f"--claim={name}={folder}")
        spec = build_spec(setting, list(members))
        return run_training(self.work, setting.name, spec, claims, timeout=_TIMEOUT)


def build_spec(setting: Setting, names: Sequence[str]) -> dict[str, Any]:
    recipe: dict[str, Any] = {
        "name": "SFT",
        "data": {"files": ["train.jsonl"]},
        "batchSize": _BATCH,
        "learningRate": 0.001,
        "maxLength": 256,
        "loraLayers": 10,  # of 30, to save time
    }
    if "steps" not in setting.recipe:
        recipe["epochs"] = EPOCHS / setting.rounds
    spec: dict[str, Any] = {
        "rounds": setting.rounds,
        "pods": "Resident",
        "model": {"base": {"hub": BASE}},
        "recipe": recipe | setting.recipe,
        "adapters": {"aggregation": "Product", "rank": 8},
        "weight": {"by": setting.weight},
        "quorum": {"minimum": len(names)},
        "keep": {"last": 10},
        "participants": [{"name": name, "data": {"claimName": name}} for name in names],
    }
    if setting.fine_tune is not None:
        spec["recipe"]["data"]["testFiles"] = ["test.jsonl"]
        spec["evaluation"] = {"by": "Participants", "every": setting.rounds}
        spec["personalization"] = {"fineTune": {"parameters": setting.fine_tune}}
    return spec


def _write_records(file: Path, records: Sequence[Record]) -> None:
    text = "".join(json.dumps(record._asdict()) + "\n" for record in records)
    if not file.exists() or file.read_text() != text:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)


def _export_round(out: Path, number: int) -> Path:
    return _export(out, out / "exports" / str(number), f"--round={number}")


def _export(source: Path, target: Path, *flags: str) -> Path:
    if not target.exists():
        target.parent.mkdir(exist_ok=True)
        code = command.main(["export", str(source), str(target), *flags])
        assert code == 0
    return target
