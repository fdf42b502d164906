"""Trains a language model on the members' records in one of several ways, and exports it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from benchmarks.panel import tables
from benchmarks.panel.commands import call_fedtrain

WAYS = ("init", "hand-written", "pooled", "alone")
EARLIER_WAYS = ("earlier-init", "earlier-hand-written")
"""The first two with another version of fedtrain."""
SHARED = "shared"

Members = Mapping[str, Sequence[tuple[str, str]]]
"""Each member's prompts and answers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """A base model and the flags of `init`. One participant trains for as many `epochs` as `init`
    chooses, from the `rate`."""

    model: str = "HuggingFaceTB/SmolLM2-135M-Instruct"
    flags: Sequence[str] = ()
    epochs: float = 4
    rate: float = 0.002


def train(
    setup: Setup, way: str, dealt: Members, work: Path, earlier: Path | None
) -> dict[str, Path]:
    """The exported adapters, as `SHARED` or by their members. An interrupted training resumes."""
    if way == "alone":
        return {
            name: train(setup, "pooled", {name: records}, work / name, None)[SHARED]
            for name, records in dealt.items()
        }
    if way == "pooled":
        dealt = {"pooled": [record for records in dealt.values() for record in records]}
    checkout = earlier if way in EARLIER_WAYS else None
    manifest, out = work / "panel.yaml", work / "out"
    if not manifest.exists():
        document = yaml.safe_load(_call_init(setup, dealt, work, checkout).read_text())
        _edit_spec(document["spec"], setup, way)
        manifest.write_text(yaml.safe_dump(document))
    call_fedtrain("run", manifest, "--out", out, checkout=checkout)
    flags: dict[str, list[str]] = {SHARED: []}
    if "personalization" in yaml.safe_load(manifest.read_text())["spec"]:
        flags |= {name: ["--adapted", name] for name in dealt}
    for name, own in flags.items():
        if not (work / f"{name}-model").exists():
            call_fedtrain("export", out, work / f"{name}-model", *own, checkout=checkout)
    return {name: work / f"{name}-model" for name in flags}


def _call_init(setup: Setup, dealt: Members, work: Path, checkout: Path | None) -> Path:
    """`init` gets only a made-up test record for each member, since the exports are scored."""
    heads = ("prompt", "completion", "member")
    train_rows = [(*record, name) for name, records in dealt.items() for record in records]
    test_rows = [(f"Who is {name}?", records[0][1], name) for name, records in dealt.items()]
    tables.write_csv(work / "train.csv", heads, train_rows)
    tables.write_csv(work / "test.csv", heads, test_rows)
    split = ("--split-by", "member") if len(dealt) > 1 else ("--participants", "1")
    flags = ["--model", setup.model, "--no-alone", *setup.flags]
    files = [work / "train.csv", "--test", work / "test.csv"]
    call_fedtrain("init", *files, *split, *flags, "--out", work, checkout=checkout)
    return work / "federation.yaml"


def _edit_spec(spec: dict[str, Any], setup: Setup, way: str) -> None:
    if way == "pooled":  # Nothing dilutes one participant's steps, so its rate is lower.
        spec["rounds"] = 4
        length = {"epochs": setup.epochs / spec["rounds"]}
        spec["recipe"] |= length | {"learningRate": setup.rate, "schedule": "Linear"}
    elif way.endswith("hand-written"):
        for name in spec.keys() - {"pods", "model", "recipe", "participants", "exchange"}:
            del spec[name]
        recipe = {name: spec["recipe"][name] for name in ("name", "data")}
        spec |= {"rounds": 10, "recipe": recipe, "adapters": {"rank": 8}}
    spec["recipe"]["loraLayers"] = 10  # of 30, to save time
    spec["evaluation"] = {"by": "Participants", "every": spec["rounds"]}
