"""Measures what each of several very unequal members gains, on its own test records.

    python -m benchmarks.gain.unequal --data FOLDER --work FOLDER

The data folder has `banking77/` and `medquad/`, as `members.py` describes. The settings are
compared on validation records, with topics that no test uses. An interrupted command resumes.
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
UNIFORM = Setting(name="uniform", fine_tune={"epochs": 2, "schedule": "Linear"})
DOUBLE_RATE = Setting(name="double-rate", recipe={"learningRate": 0.002})
CHOSEN = Setting(name="uniform-double-rate", recipe=DOUBLE_RATE.recipe, fine_tune=UNIFORM.fine_tune)
CANDIDATES = (
    UNIFORM,
    Setting(name="small-batch", recipe={"batchSize": 4}, fine_tune={"epochs": 1}),
    DOUBLE_RATE,
    Setting(name="short-rounds", rounds=32),
    # With more equal steps, the small member would learn its records more than four times.
    Setting(name="three-steps", recipe={"steps": 3, "batchSize": 4}),
)
COLUMNS = ("Before", "Alone", "Pooled", "By records", "Uniform", "Fine-tuned")
LEADS = (("Uniform", "By records"), ("Fine-tuned", "By records"), ("Fine-tuned", "Alone"))
_CHECKED = 20
"""So many of each member's training records are checked for recitals."""


def compare_settings(group: Group) -> Iterator[list[str]]:
    yield ["Validation accuracy", *group.members]
    for setting in CANDIDATES:
        rows = {setting.name: group.train_together(setting)}
        if setting.fine_tune is not None:
            rows[f"{setting.name}, fine-tuned"] = group.fine_tune(setting)
        for title, models in rows.items():
            scores = [group.score(models[n], one.validation) for n, one in group.members.items()]
            yield [title, *map(format_mean, scores)]


def train_federations(group: Group) -> dict[str, Models]:
    return {
        "By records": group.train_together(BY_RECORDS),
        "Uniform": group.train_together(CHOSEN),
        "Fine-tuned": group.fine_tune(CHOSEN),
    }


def train_rivals(group: Group) -> dict[str, Models]:
    alone: Models = {name: group.train_alone(name) for name in group.members}
    return {"Alone": alone, "Pooled": group.train_pooled()}


def score_members(group: Group, columns: Mapping[str, Models]) -> Iterator[list[str]]:
    for name, member in group.members.items():
        scores = {title: group.score(own[name], member.test) for title, own in columns.items()}
        row = [f"{group.work.name}, {name}", f"{len(member.train)} / {len(member.test)}"]
        row += [format_mean(scores[title]) if title in scores else "" for title in COLUMNS]
        for one, other in LEADS:
            row.append(format_lead(scores[one], scores[other]) if other in scores else "")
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


def format_table(rows: Sequence[Sequence[str]]) -> str:
    heading, *others = (f"| {' | '.join(row)} |" for row in rows)
    return "\n".join([heading, "|---" * len(rows[0]) + "|", *others])


def measure(data: Path, work: Path, tested_draws: int) -> list[str]:
    """The table of the settings, and that of the members."""
    draws = []
    for draw in range(4):
        dealt = members.split_different_topics(data / "banking77", draw)
        draws.append(Group(members=dealt, metric="accuracy", work=work / f"banking-{draw}"))
    settings = list(compare_settings(draws[0]))

    rows = [["Member", "Records", *COLUMNS, *(" - ".join(pair) for pair in LEADS)]]
    rows += score_members(draws[1], train_federations(draws[1]) | train_rivals(draws[1]))
    for group in draws[2 : 1 + tested_draws]:
        rows += score_members(group, train_federations(group))

    dealt = members.split_same_topics(data / "banking77", len(draws))
    control = Group(members=dealt, metric="accuracy", work=work / "control")
    rows += score_members(control, train_federations(control))
    for setting in (BY_RECORDS, UNIFORM, DOUBLE_RATE):
        shared = control.train_together(setting)["large"]
        accuracy = format_mean(control.score(shared, dealt["large"].validation))
        settings.append([f"control, {setting.name}", accuracy, accuracy])

    dealt = members.split_medquad(data / "medquad")
    medquad = Group(members=dealt, metric="loss", work=work / "medquad")
    columns = train_federations(medquad) | train_rivals(medquad)
    columns["Before"] = dict.fromkeys(dealt)
    rows += score_members(medquad, columns)
    rows += count_recitals(medquad, columns)
    return [format_table(settings), format_table(rows)]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--data", type=Path, required=True, metavar="FOLDER")
    parser.add_argument(
        "--work", type=Path, required=True, metavar="FOLDER", help="keeps the data and the runs"
    )
    parser.add_argument("--draws", type=int, choices=[1, 2, 3], default=3, help="of tested topics")
    options = parser.parse_args()
    today = datetime.datetime.now(datetime.UTC).date()
    heading = [f"# Unequal members, {today}", page.machine(), page.versions(["torch", "peft"])]
    tables = measure(options.data, options.work.resolve(), options.draws)
    page.write(f"{today}-unequal.md", [*heading, *tables])


if __name__ == "__main__":
    main()
