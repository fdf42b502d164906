"""Compares what `fedtrain init` chooses with logistic regression on the pooled embeddings.

    python -m benchmarks.labeling.first_run --data FOLDER   # 15 minutes on two cores

Each row runs `fedtrain init`, `run` and `predict` with nothing edited. The data set is Banking77,
by Casanueva, Temčinas, Gerz, Henderson and Vulić (PolyAI, 2020, CC BY 4.0). FOLDER has train.csv
and test.csv from banking_data/ of github.com/PolyAI-LDN/task-specific-datasets.
"""

import argparse
import csv
import datetime
import io
import json
import os
import random
import resource
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from sentence_transformers import SentenceTransformer
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import accuracy_score

from benchmarks import page
from fedtrain.contract import splitting

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
SITES = ("a", "b", "c", "d", "e")
SHARES = np.array([0.35, 0.28, 0.18, 0.12, 0.07])
PACKAGES = ("torch", "transformers", "scikit-learn")
INVERSE_PENALTIES = (1, 10, 30, 100, 300, 1000, 10_000)
BY_BRANCH = ("--split-by", "branch")

Record = tuple[str, str]
"""A text and its label."""


@dataclass(frozen=True, slots=True)
class Case:
    """`init` gets one in `divisor` of the records, and `flags`."""

    name: str
    divisor: int
    flags: Sequence[str]


CASES = (
    Case("All", 1, BY_BRANCH),
    Case("A third", 3, BY_BRANCH),
    Case("A tenth", 10, BY_BRANCH),
    Case("A tenth, dealt out evenly", 10, ("--participants", str(len(SITES)))),
    Case("All, at epsilon 3", 1, (*BY_BRANCH, "--epsilon", "3", "--one-record-per-person")),
)


def read_records(path: Path) -> list[Record]:
    with path.open(newline="", encoding="utf-8") as file:
        return [(row["text"], row["category"]) for row in csv.DictReader(file)]


def assign_sites(records: Sequence[Record]) -> list[str]:
    """Each label is shared out by a Dirichlet distribution whose mean parameter is 1."""
    rng = np.random.default_rng(0)
    labels = sorted({label for _, label in records})
    mixes = {label: rng.dirichlet(SHARES * len(SITES)) for label in labels}
    return [SITES[rng.choice(len(SITES), p=mixes[label])] for _, label in records]


def write_table(records: Sequence[Record], divisor: int, path: Path) -> None:
    rows = [(*record, site) for record, site in zip(records, assign_sites(records), strict=True)]
    random.Random(0).shuffle(rows)
    with path.open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows([("text", "category", "branch"), *rows[::divisor]])


def call_fedtrain(*words: object, capture: bool = False) -> str:
    """Run a command, and return its standard output if `capture`, or else let it print."""
    command = [sys.executable, "-m", "fedoperator.cli", *map(str, words)]
    output = subprocess.PIPE if capture else None
    ended = subprocess.run(command, stdout=output, encoding="utf-8", check=True, timeout=7200)
    return ended.stdout or ""


def count_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run_commands(table: Path, flags: Sequence[str], test_file: Path) -> list[str]:
    """Train in the table's folder, and return the prediction for each record of `test_file`."""
    work = table.parent
    call_fedtrain("init", table, "--text", "text", "--label", "category", *flags, "--out", work)
    call_fedtrain("run", work / "federation.yaml", "--out", work / "out")
    printed = call_fedtrain("predict", work / "out", test_file, capture=True)
    return [row["prediction"] for row in csv.DictReader(io.StringIO(printed))]


def read_training_records(work: Path) -> list[Record]:
    """What `init` gave the participants to train on, which leaves out their test records."""
    paths = sorted((work / splitting.DATA_FOLDER).glob(f"*/{splitting.TRAIN_FILE}"))
    records = (json.loads(line) for path in paths for line in path.read_bytes().splitlines())
    return [(record["text"], record["category"]) for record in records]


def score_regression(train: list[Record], test: list[Record], features: dict[str, Any]) -> float:
    """The accuracy with the penalty that is best on `test`, which favors the regression."""
    fitted, scored = (
        ([features[text] for text, _ in records], [label for _, label in records])
        for records in (train, test)
    )
    models = (LogisticRegression(C=c, max_iter=1000).fit(*fitted) for c in INVERSE_PENALTIES)
    return float(max(model.score(*scored) for model in models))


def measure(folder: Path, cases: Sequence[Case]) -> list[str]:
    records, test = read_records(folder / "train.csv"), read_records(folder / "test.csv")
    texts = [text for text, _ in (*records, *test)]
    embeddings = SentenceTransformer(MODEL).encode(texts, normalize_embeddings=True)
    features = dict(zip(texts, embeddings, strict=True))
    rows = []
    for case in cases:
        with tempfile.TemporaryDirectory() as work:
            write_table(records, case.divisor, table := Path(work, "tickets.csv"))
            before = count_seconds()
            predicted = run_commands(table, case.flags, folder / "test.csv")
            seconds = count_seconds() - before
            train = read_training_records(Path(work))
        ours = accuracy_score([label for _, label in test], predicted)
        theirs = score_regression(train, test, features)
        scores = f"{ours:.4f} | {theirs:.4f} | {100 * (ours - theirs):+.1f}"
        rows.append(f"| {case.name} | {len(train):,} | {scores} | {seconds:.0f} |")
        print(rows[-1], flush=True)
    head = "| | training records | fedtrain | scikit-learn | points | processor seconds |"
    return [head, "|---" * 6 + "|", *rows]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--data", type=Path, required=True, metavar="FOLDER")
    parser.add_argument("--only", action="append", choices=[case.name for case in CASES])
    args = parser.parse_args()
    # Threads that wait for each other would count as work.
    os.environ |= {"OMP_NUM_THREADS": "1", "CUDA_VISIBLE_DEVICES": ""}
    began, today = page.machine(), datetime.datetime.now(datetime.UTC).date()
    cases = [case for case in CASES if case.name in (args.only or [case.name])]
    table = "\n".join(measure(args.data, cases))
    title = f"# `fedtrain init` beside logistic regression, {today}"
    page.write(f"{today}-first-run.md", [title, began, page.versions(PACKAGES), table])


if __name__ == "__main__":
    main()
