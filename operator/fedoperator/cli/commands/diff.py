"""`fedtrain diff A B`: compare the specs of two trainings and the results of their rounds."""

import argparse
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import TrainingSpec
from fedoperator.cli import parsing, table
from fedoperator.client import changes, manifest, training_reader
from fedoperator.common import escape
from fedoperator.common.formatting import seconds_between
from fedoperator.rounds.scores.totals import Totals, describe_series

DESCRIPTION = """\
Compare two trainings: first the spec fields that differ, then each round's model digest, metrics
and duration. A and B can each be a manifest, the --out directory of a local run, or NAME or
NAMESPACE/NAME on the cluster.

A sha256 digest cannot be compared with a blake3 digest, so such rounds are shown as "unknown"."""

EXIT_DIFFERENT = 3
_MODELS = {True: "same", False: "differs", None: "unknown"}


def add_parser(commands: parsing.Commands) -> None:
    diff = parsing.add_command(
        commands,
        "diff",
        help="compare two trainings",
        description=DESCRIPTION,
        exits={0: "no differences", EXIT_DIFFERENT: "the specs or the models differ"},
    )
    for name in ("A", "B"):
        diff.add_argument(name.lower(), metavar=name, help="manifest, run directory or name")
    parsing.add_cluster_flags(diff)
    parsing.add_output_flag(diff)
    diff.set_defaults(act=run)


@dataclass(frozen=True, slots=True)
class Side:
    """One of the two trainings; `spec` has its defaults filled in."""

    spec: dict[str, Any]
    rounds: Mapping[int, FederatedRound]


def run(options: argparse.Namespace) -> int:
    sides = [_load_side(given, options) for given in (options.a, options.b)]
    fields = list(changes.diff(sides[0].spec, sides[1].spec))
    rows = list(compare_rounds(*sides))
    differ = bool(fields) or any(row["same"] is False for row in rows)
    if options.output == "json":
        changed = [{"field": f, "a": a, "b": b} for f, a, b in fields]
        parsing.print_json({"fields": changed, "rounds": rows})
        return EXIT_DIFFERENT if differ else 0
    for change in fields:
        print(changes.format_change(*change))
    if not fields:
        print("the specs are equal")
    if rows:
        print()
        names = sorted({name for row in rows for name in row["a"]["metrics"] | row["b"]["metrics"]})
        table.print_table(
            ("round", "model", *names, "seconds"), [_cells(row, names) for row in rows]
        )
        _print_bases(sides, names)
    return EXIT_DIFFERENT if differ else 0


def _print_bases(sides: Sequence[Side], names: Sequence[str]) -> None:
    """Say which totals are means, because they cannot be compared with those over all records."""
    groups: dict[str, list[str]] = {}
    for name in names:
        series = ([Totals.from_round(r.status) for r in side.rounds.values()] for side in sides)
        first, second = (describe_series(totals, name) for totals in series)
        is_mixed = first and second and first != second
        basis = f"{first} in the first, {second} in the second" if is_mixed else first or second
        groups.setdefault(basis, []).append(name)
    for basis, metrics in groups.items():
        if basis:
            print(escape.line(f"{', '.join(metrics)}: {basis}"))


def _load_side(given: str, options: argparse.Namespace) -> Side:
    if not training_reader.is_run_dir(given) and _is_file(given):
        document = manifest.load_valid(given).training
        return Side(TrainingSpec.model_validate(document["spec"]).to_dict(), {})
    found = training_reader.resolve(given, options)
    training = found.get_training()
    return Side(training.spec.to_dict(), {r.spec.round: r for r in found.list_rounds(training)})


def _is_file(given: str) -> bool:
    try:
        return given == "-" or Path(given).is_file() or given.endswith((".yaml", ".yml", ".json"))
    except (OSError, ValueError):
        return False


def compare_rounds(a: Side, b: Side) -> Iterator[dict[str, Any]]:
    """One row for each round in which both trainings published a model."""
    for number in sorted(a.rounds.keys() & b.rounds.keys()):
        one, other = (side.rounds[number].status for side in (a, b))
        if one.global_model is None or other.global_model is None:
            continue
        yield {
            "round": number,
            "same": _is_same_model(one.global_model.digest, other.global_model.digest),
            "a": _summarize_round(a.rounds[number]),
            "b": _summarize_round(b.rounds[number]),
        }


def _is_same_model(one: str, other: str) -> bool | None:
    """Whether two models have the same bytes; None if their digests have different algorithms."""
    algorithms = {digest.partition(":")[0] for digest in (one, other)}
    return one == other if len(algorithms) == 1 else None


def _summarize_round(record: FederatedRound) -> dict[str, Any]:
    status = record.status
    seconds = seconds_between(status.started_at, status.published_at)
    digest = status.global_model.digest if status.global_model else None
    metrics = {"metrics": dict(status.metrics), "fromCounts": list(status.from_counts)}
    return {"digest": digest, **metrics, "seconds": seconds}


def _cells(row: dict[str, Any], names: Sequence[str]) -> list[str]:
    a, b = row["a"], row["b"]
    cells = [str(row["round"]), _MODELS[row["same"]]]
    for name in names:
        cells.append(_format_pair(a["metrics"].get(name), b["metrics"].get(name), "{:.4g}"))
    return [*cells, _format_pair(a["seconds"], b["seconds"], "{:.1f}")]


def _format_pair(one: float | None, other: float | None, form: str) -> str:
    """`0.91 → 0.93`, or a single value if the two are equal."""
    texts = ["-" if value is None else form.format(value) for value in (one, other)]
    return texts[0] if texts[0] == texts[1] else " → ".join(texts)
