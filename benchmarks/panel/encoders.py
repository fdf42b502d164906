"""Scores a classifier or a tagger at each of several unequal members, beside pooled training."""

import random
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from benchmarks.panel import tables, topics
from benchmarks.panel.commands import call_fedtrain, count_seconds
from benchmarks.panel.tables import Table
from fedoperator.api.round_status import RoundStatus
from fedtrain.contract import splitting

WAYS = ("init", "pooled", "earlier-init")
_CANCER = re.compile("cancer|tumou?r|carcinoma", re.IGNORECASE)
_MENTION = re.compile(r"^.*\tB-Disease(\n.*\tI-Disease)*", re.MULTILINE)
_TESTED_SENTENCES = 300


def write_topics(mixes: topics.Mixes, data: Path, folder: Path, draw: int) -> list[str]:
    """Banking77's topics about cards, which are easily confused. A member is tested on its own."""
    whole = tables.read_banking(data)
    cards = Table(*([one for one in part if "card" in one.label] for part in whole))
    deal = topics.deal_topics(cards, mixes, draw)
    for name, records in deal.members.items():
        own = {record.label for record in records}
        tested = [record for record in deal.test if record.label in own]
        tables.write_csv(folder / f"{name}.csv", ("text", "label"), records)
        tables.write_csv(folder / f"{name}-test.csv", ("text", "label"), tested)
    return deal.topics


def write_diseases(sizes: Mapping[str, int], data: Path, folder: Path, draw: int) -> list[str]:
    """The NCBI disease corpus. Only the member `small` has sentences about cancer, whose mentions
    are a kind of entity of their own."""
    folder.mkdir(parents=True, exist_ok=True)
    for part, suffix in (("train", ""), ("test", "-test")):
        sentences = (data / "ncbi-disease" / f"{part}.tsv").read_text().strip().split("\n\n")
        random.Random(draw).shuffle(sentences)
        cancer = [_MENTION.sub(_mark_cancer, one) for one in sentences if _CANCER.search(one)]
        others = [one for one in sentences if not _CANCER.search(one)]
        for name, size in sizes.items():
            source = cancer if name == "small" else others
            count = size if part == "train" else _TESTED_SENTENCES
            (folder / f"{name}{suffix}.conll").write_text("\n\n".join(source[:count]) + "\n")
            del source[:count]
    return ["Cancer", "Disease"]


def _mark_cancer(mention: re.Match[str]) -> str:
    return mention[0].replace("-Disease", "-Cancer") if _CANCER.search(mention[0]) else mention[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """Members' files, and how they are trained.

    Attributes:
        write: Writes each member's file and test file, and returns the labels.
        flags: Those of `init`.
        recipe: Replaces settings of the recipe that `init` writes; None removes one.
    """

    title: str
    write: Callable[[Path, Path, int], list[str]]
    metric: str = "accuracy"
    flags: Sequence[str] = ()
    recipe: Mapping[str, Any] = field(default_factory=dict)


_UNFROZEN = {"freezeBase": None, "learningRate": None}
ROWS = {
    "head": Row(title="Frozen classifier", write=partial(write_topics, topics.OVERLAPPING)),
    "unfrozen": Row(
        title="Unfrozen classifier, epochs",
        write=partial(write_topics, topics.OWN_TOPICS),
        flags=("--rounds=10", "--epochs=10"),
        recipe=_UNFROZEN | {"batchSize": None, "schedule": None},
    ),
    "unfrozen-steps": Row(
        title="Unfrozen classifier, steps",
        write=partial(write_topics, topics.OWN_TOPICS),
        flags=("--rounds=10", "--steps=10"),
        recipe=_UNFROZEN | {"batchSize": 16},
    ),
    "tagger": Row(
        title="Tagger",
        write=partial(write_diseases, {"large": 480, "middle": 120, "small": 60}),
        metric="micro_f1",
    ),
}


def measure(
    row: Row, way: str, data: Path, work: Path, *, draw: int, earlier: Path | None
) -> dict[str, Any]:
    """Each member's score on its own test records, and its number of training records."""
    began, checkout = count_seconds(), earlier if way == "earlier-init" else None
    labels = row.write(data, work / "members", draw)
    flags = [f"--labels={','.join(labels)}", "--no-alone", *row.flags]
    document = _call_init(row, work, "federated", flags, checkout)
    spec = document["spec"]
    if way == "pooled":
        pooled = _call_init(row, work, "pooled", [*flags, "--participants=1"], None)
        del pooled["spec"]["evaluation"]
        start = _run(pooled, work / "pooled", None)
        spec |= {"rounds": 0, "model": spec["model"] | {"from": str(start)}}
        del spec["evaluation"]
    out = _run(document, work / "federated", checkout)
    stored = [yaml.safe_load(file.read_text()) for file in (out / "rounds").glob("*.yaml")]
    last = max(stored, key=lambda one: one["spec"]["round"])
    tasks = RoundStatus.model_validate(last["status"]).evaluation
    files = (work / "federated" / splitting.DATA_FOLDER).glob(f"*/{splitting.TRAIN_FILE}")
    return {
        "scores": {task.name: task.metrics[row.metric] for task in tasks},
        "records": {file.parent.name: len(file.read_bytes().splitlines()) for file in files},
        "seconds": count_seconds() - began,
    }


def _call_init(
    row: Row, work: Path, name: str, flags: Sequence[str], checkout: Path | None
) -> dict[str, Any]:
    """The manifest with the row's settings, which evaluates only the last model."""
    manifest = work / name / splitting.MANIFEST
    if not manifest.exists():
        call_fedtrain("init", work / "members", *flags, "--out", work / name, checkout=checkout)
    document: dict[str, Any] = yaml.safe_load(manifest.read_text())
    spec = document["spec"]
    settings = spec["recipe"] | dict(row.recipe)
    spec["recipe"] = {key: value for key, value in settings.items() if value is not None}
    spec["evaluation"] = {"by": "Participants", "every": spec["rounds"], "baselines": []}
    spec.pop("keep", None)
    return document


def _run(document: Mapping[str, Any], project: Path, checkout: Path | None) -> Path:
    (project / "panel.yaml").write_text(yaml.safe_dump(document))
    call_fedtrain("run", project / "panel.yaml", "--out", project / "out", checkout=checkout)
    return project / "out"
