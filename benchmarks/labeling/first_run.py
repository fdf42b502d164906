"""Compares what `fedtrain init` chooses with logistic regression on the pooled embeddings.

    python -m benchmarks.labeling.first_run --data FOLDER   # 15 minutes on two cores

FOLDER has Banking77; `benchmarks.labeling` says where it comes from. Each row runs `fedtrain init`,
`run` and `predict` with nothing edited.
"""

import argparse
import csv
import datetime
import io
import json
import os
import random
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from sentence_transformers import SentenceTransformer
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import accuracy_score

from benchmarks import page
from benchmarks.labeling.federated import call_fedtrain, count_seconds
from benchmarks.labeling.tasks import MODEL, SITES, Banking, Record
from fedtrain.contract import splitting

PACKAGES = ("torch", "transformers", "scikit-learn")
INVERSE_PENALTIES = (1, 10, 30, 100, 300, 1000, 10_000)
BY_BRANCH = ("--split-by", "branch")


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


def write_table(task: Banking, divisor: int, path: Path) -> None:
    owners = task.assign(task.train)
    rows = [(*record, SITES[at]) for record, at in zip(task.train, owners, strict=True)]
    random.Random(0).shuffle(rows)
    with path.open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows([("text", "category", "branch"), *rows[::divisor]])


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
    task = Banking(folder)
    texts = [text for text, _ in (*task.train, *task.test)]
    embeddings = SentenceTransformer(MODEL).encode(texts, normalize_embeddings=True)
    features = dict(zip(texts, embeddings, strict=True))
    rows = []
    for case in cases:
        with tempfile.TemporaryDirectory() as work:
            write_table(task, case.divisor, table := Path(work, "tickets.csv"))
            before = count_seconds()
            predicted = run_commands(table, case.flags, folder / "test.csv")
            seconds = count_seconds() - before
            train = read_training_records(Path(work))
        ours = accuracy_score([label for _, label in task.test], predicted)
        theirs = score_regression(train, task.test, features)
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
