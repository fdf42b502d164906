"""Compares `init`'s classifier with logistic regression on the pooled embeddings."""

import csv
import io
import json
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import yaml

from benchmarks.panel import tables
from benchmarks.panel.commands import call_fedtrain, count_seconds
from benchmarks.panel.tables import Record, Table
from fedtrain.contract import splitting

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
SHARES = {"large": 0.6, "middle": 0.3, "small": 0.1}
INVERSE_PENALTIES = (1, 10, 100, 1000)


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """`init` gets at most `size` records, and `flags`. If `is_noisy`, a fifth are mislabeled."""

    title: str
    read: Callable[[Path], Table]
    size: int | None = None
    is_noisy: bool = False
    flags: Sequence[str] = ()


def _list_rows(name: str, title: str, read: Callable[[Path], Table], size: int) -> dict[str, Row]:
    return {
        f"{name}-whole": Row(title=title, read=read),
        f"{name}-small": Row(title=title, read=read, size=size),
        f"{name}-noisy": Row(title=title, read=read, size=size, is_noisy=True),
    }


ROWS = {
    **_list_rows("banking", "Banking77", tables.read_banking, 1000),
    **_list_rows("clinc", "CLINC150", tables.read_clinc, 1500),
    **_list_rows("sections", "MTS-Dialog", tables.read_sections, 500),
    **_list_rows("diagnoses", "Diagnoses", tables.read_diagnoses, 500),
    **_list_rows("reviews", "NusaX", tables.read_reviews, 300),
    "banking-private": Row(
        title="Banking77, `--epsilon 3`",
        read=tables.read_banking,
        flags=("--epsilon", "3", "--one-record-per-person"),
    ),
}


def measure(row: Row, data: Path, work: Path, draw: int) -> dict[str, Any]:
    """The accuracies on the data set's own test records, whose labels are all right."""
    table = row.read(data)
    manifest, began = work / "federation.yaml", count_seconds()
    tables.write_csv(work / "test.csv", ["text"], [[record.text] for record in table.test])
    if not manifest.exists():
        file = work / "train.csv"
        tables.write_csv(file, ("text", "label", "member"), deal_records(row, table.train, draw))
        call_fedtrain("init", file, "--split-by=member", "--no-alone", *row.flags, "--out", work)
    accuracy = _train_and_test(manifest, table.test)
    seconds = count_seconds() - began

    recipe = yaml.safe_load(manifest.read_text())["spec"]["recipe"]
    learned = _read_training_records(work)
    return {
        "records": len(learned),
        "labels": len(recipe["labels"]),
        "rate": recipe.get("learningRate"),
        "accuracy": accuracy,
        "regression": _score_regression(learned, table.test),
        "seconds": seconds,
    }


def deal_records(row: Row, records: Sequence[Record], draw: int) -> list[tuple[str, str, str]]:
    """Texts, labels and members. A Dirichlet distribution shares out each label."""
    rng, mixer = random.Random(draw), np.random.default_rng(draw)
    labels = sorted({record.label for record in records})
    concentration = [len(SHARES) * share for share in SHARES.values()]
    mixes = {label: list(mixer.dirichlet(concentration)) for label in labels}
    dealt = []
    for index, (text, label) in enumerate(rng.sample(records, len(records))[: row.size]):
        (member,) = rng.choices(list(SHARES), mixes[label])
        if row.is_noisy and index % 5 == 0:
            dealt.append((text, rng.choice([one for one in labels if one != label]), member))
        else:
            dealt.append((text, label, member))
    return dealt


def _train_and_test(manifest: Path, test: Sequence[Record]) -> float:
    out = manifest.with_name(f"{manifest.stem}-out")
    call_fedtrain("run", manifest, "--out", out)
    printed = call_fedtrain("predict", out, manifest.with_name("test.csv"), capture=True)
    predicted = [line["prediction"] for line in csv.DictReader(io.StringIO(printed))]
    return sum(one == record.label for one, record in zip(predicted, test, strict=True)) / len(test)


def _read_training_records(work: Path) -> list[Record]:
    """What `init` gave the participants to train on, which leaves out their test records."""
    paths = sorted((work / splitting.DATA_FOLDER).glob(f"*/{splitting.TRAIN_FILE}"))
    records = (json.loads(line) for path in paths for line in path.read_bytes().splitlines())
    return [Record(record["text"], record["label"]) for record in records]


def _score_regression(train: Sequence[Record], test: Sequence[Record]) -> float:
    """The accuracy with the penalty that is best on `test`, which favors the regression."""
    from sentence_transformers import SentenceTransformer
    from sklearn.linear_model import LogisticRegression

    encoder = SentenceTransformer(MODEL)

    def embed(records: Sequence[Record]) -> tuple[Any, list[str]]:
        features = encoder.encode([one.text for one in records], normalize_embeddings=True)
        return features, [one.label for one in records]

    fitted, scored = embed(train), embed(test)
    models = (LogisticRegression(C=c, max_iter=1000).fit(*fitted) for c in INVERSE_PENALTIES)
    return float(max(model.score(*scored) for model in models))
