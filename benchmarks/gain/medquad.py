"""Measures what each of four very unequal members gains on free text, on its own test records.

    python -m benchmarks.gain.medquad --data FOLDER --work FOLDER

The data folder has `medquad/`, as `members.py` describes. An interrupted command resumes.
"""

import argparse
import datetime
import math
import statistics
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from benchmarks import page
from benchmarks.gain import members
from benchmarks.gain.trainings import Group, Models, Setting
from fedoperator.verdicts.interval import Z_95

BY_RECORDS = Setting(name="by-records", weight="Samples")
CHOSEN = Setting(
    name="uniform-double-rate",
    recipe={"learningRate": 0.002},
    fine_tune={"epochs": 2, "schedule": "Linear"},
)
COLUMNS = ("Before", "Alone", "Pooled", "By records", "Uniform", "Fine-tuned")
LEADS = (("Uniform", "By records"), ("Fine-tuned", "By records"), ("Fine-tuned", "Alone"))
_CHECKED = 20
"""So many of each member's training records are checked for recitals."""


def train_models(group: Group) -> dict[str, Models]:
    return {
        "Before": dict.fromkeys(group.members),
        "By records": group.train_together(BY_RECORDS),
        "Uniform": group.train_together(CHOSEN),
        "Fine-tuned": group.fine_tune(CHOSEN),
        "Alone": {name: group.train_alone(name) for name in group.members},
        "Pooled": group.train_pooled(),
    }


def score_members(group: Group, columns: Mapping[str, Models]) -> Iterator[list[str]]:
    for name, member in group.members.items():
        scores = {title: group.score(own[name], member.test) for title, own in columns.items()}
        row = [name, f"{len(member.train)} / {len(member.test)}"]
        row += [format_mean(scores[title]) for title in COLUMNS]
        for one, other in LEADS:
            row.append(format_lead(scores[one], scores[other]))
        yield row


def count_recitals(group: Group, columns: Mapping[str, Models]) -> Iterator[list[str]]:
    """How many answers a model gives word for word. Those of test records are stock sentences."""
    parts = {
        "training": {name: one.train[:_CHECKED] for name, one in group.members.items()},
        "test": {name: one.test for name, one in group.members.items()},
    }
    for part, records in parts.items():
        row = [f"verbatim {part} answers", str(sum(map(len, records.values())))]
        for title in COLUMNS:
            found = [group.score(columns[title][n], own, "accuracy") for n, own in records.items()]
            row.append(" + ".join(f"{sum(scores):g}" for scores in found))
        yield row


def format_mean(scores: Sequence[float]) -> str:
    return f"{statistics.mean(scores):.2f}"


def format_lead(first: Sequence[float], second: Sequence[float]) -> str:
    """The mean difference on the same records, with the margin of its 95% interval."""
    differences = [one - other for one, other in zip(first, second, strict=True)]
    margin = Z_95 * statistics.stdev(differences) / math.sqrt(len(differences))
    return f"{statistics.mean(differences):+.3f} ± {margin:.3f}"


def measure(data: Path, work: Path) -> str:
    group = Group(members=members.split_medquad(data / "medquad"), work=work / "medquad")
    columns = train_models(group)
    heading = ["Member", "Records", *COLUMNS, *(" - ".join(pair) for pair in LEADS)]
    rows = [heading, *score_members(group, columns), *count_recitals(group, columns)]
    return page.format_table(rows)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--data", type=Path, required=True, metavar="FOLDER")
    parser.add_argument(
        "--work", type=Path, required=True, metavar="FOLDER", help="keeps the data and the runs"
    )
    options = parser.parse_args()
    today = datetime.datetime.now(datetime.UTC).date()
    heading = [
        f"# Unequal members on MedQuAD, {today}",
        page.machine(),
        page.versions(["torch", "peft"]),
    ]
    page.write(f"{today}-medquad.md", [*heading, measure(options.data, options.work.resolve())])


if __name__ == "__main__":
    main()
