"""Trains a language model that answers with labels in four ways, and scores it on each topic."""

import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from benchmarks.gain import members
from benchmarks.panel import tables, topics
from benchmarks.panel.commands import call_fedtrain, count_seconds
from benchmarks.panel.tables import Record, Table

WAYS = ("one", "fine-tuned", "pooled", "alone")


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """A table, and how long and fast the rounds before a fine-tuning are.

    Every way of training learns each record `2 * rounds * epochs` times.
    """

    title: str
    read: Callable[[Path], Table]
    mixes: topics.Mixes
    model: str = "HuggingFaceTB/SmolLM2-135M-Instruct"
    flags: Sequence[str] = ()
    rounds: int = 10
    epochs: float = 0.2
    rate: float = 0.002


ROWS = {
    "banking": Row(title="Banking77", read=tables.read_banking, mixes=topics.OWN_TOPICS),
    "clinc": Row(title="CLINC150", read=tables.read_clinc, mixes=topics.OWN_TOPICS),
    "same-mix": Row(title="Banking77, same mix", read=tables.read_banking, mixes=topics.SAME_MIX),
    "thousands": Row(
        title="CLINC150, `--epochs 1`",
        read=tables.read_clinc,
        mixes=topics.THOUSANDS,
        flags=("--epochs", "1"),
        rounds=4,
        epochs=0.25,
    ),
    "wider": Row(
        title="CLINC150, SmolLM2-360M",
        read=tables.read_clinc,
        mixes=topics.OWN_TOPICS,
        model="HuggingFaceTB/SmolLM2-360M-Instruct",
        rate=0.0012,
    ),
}


def measure(row: Row, way: str, data: Path, work: Path, draw: int) -> dict[str, Any]:
    """Each model's accuracy on each topic, by its member's name or as `shared`."""
    deal = topics.deal_topics(row.read(data), row.mixes, draw)
    began = count_seconds()
    if way == "alone":
        models = {}
        for name, records in deal.members.items():
            models[name] = _train(row, way, {name: records}, deal.test, work / name)["shared"]
    elif way == "pooled":
        pooled = [record for records in deal.members.values() for record in records]
        models = _train(row, way, {"pooled": pooled}, deal.test, work)
    else:
        models = _train(row, way, deal.members, deal.test, work)
    seconds = count_seconds() - began
    accuracies = {name: _score(row, model, deal, work) for name, model in models.items()}
    return {"accuracies": accuracies, "seconds": seconds}


def choose_settings(row: Row, way: str) -> dict[str, Any]:
    """What tells the ways apart. `init` writes either `one` or `fine-tuned`."""
    half = round(row.rounds * row.epochs, 9)
    if way == "one":
        recipe = {"epochs": row.epochs, "learningRate": 2 * row.rate, "schedule": "Linear"}
        return {"rounds": 2 * row.rounds, "recipe": recipe}
    if way == "fine-tuned":
        return {
            "rounds": row.rounds,
            "recipe": {"epochs": row.epochs, "learningRate": row.rate},
            "personalization": {"fineTune": {"parameters": {"epochs": half, "schedule": "Linear"}}},
        }
    # Nothing dilutes a single participant's steps, so its mean rate is the usual one.
    recipe = {"epochs": half / 2, "learningRate": row.rate, "schedule": "Linear"}
    return {"rounds": 4, "recipe": recipe}


def _train(
    row: Row, way: str, dealt: Mapping[str, list[Record]], test: list[Record], work: Path
) -> dict[str, Path]:
    """Return the exported adapters. An interrupted training resumes."""
    manifest, out = work / "panel.yaml", work / "out"
    if not manifest.exists():
        document = yaml.safe_load(_call_init(row, dealt, test, work).read_text())
        _edit_spec(document["spec"], choose_settings(row, way))
        manifest.write_text(yaml.safe_dump(document))
    call_fedtrain("run", manifest, "--out", out)
    flags: dict[str, list[str]] = {"shared": []}
    if way == "fine-tuned":
        flags |= {name: ["--adapted", name] for name in dealt}
    for name, own in flags.items():
        if not (work / f"{name}-model").exists():
            call_fedtrain("export", out, work / f"{name}-model", *own)
    return {name: work / f"{name}-model" for name in flags}


def _call_init(row: Row, dealt: Mapping[str, list[Record]], test: list[Record], work: Path) -> Path:
    """`init` gets only two test records for each member, because the exports are scored later."""
    heads = ("prompt", "completion", "member")
    train_rows = [(*record, name) for name, records in dealt.items() for record in records]
    test_rows = [(*record, name) for name in dealt for record in test[:2]]
    tables.write_csv(work / "train.csv", heads, train_rows)
    tables.write_csv(work / "test.csv", heads, test_rows)
    split = ("--split-by", "member") if len(dealt) > 1 else ("--participants", "1")
    flags = ["--model", row.model, "--no-alone", *row.flags]
    files = [work / "train.csv", "--test", work / "test.csv"]
    call_fedtrain("init", *files, *split, *flags, "--out", work)
    return work / "federation.yaml"


def _edit_spec(spec: dict[str, Any], settings: dict[str, Any]) -> None:
    spec.pop("personalization", None)
    spec["recipe"].pop("schedule", None)
    recipe = spec["recipe"] | settings["recipe"] | {"loraLayers": 10}  # of 30, to save time
    spec |= settings | {"recipe": recipe}
    spec["evaluation"] = {"by": "Participants", "every": spec["rounds"]}
    for participant in spec["participants"]:
        participant["scratch"] = {"claimName": f"{participant['name']}-scratch"}


def _score(row: Row, model: Path, deal: topics.Deal, work: Path) -> list[float]:
    from benchmarks.gain import scoring  # It imports torch.

    records = [members.Record(*record) for record in deal.test]
    scores = scoring.score(row.model, model, records, work / "scores")
    by_topic: dict[str, list[float]] = {topic: [] for topic in deal.topics}
    for record, score in zip(deal.test, scores, strict=True):
        by_topic[record.label].append(score.accuracy)
    return [statistics.fmean(own) for own in by_topic.values()]
