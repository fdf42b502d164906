"""`fedtrain diff RUN...`: compare the results and specs of trainings, and the rounds of two."""

import argparse
import itertools
import os
import string
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from typing import Any

from fedoperator.api.round import FederatedRound
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.status import Result as StoredResult
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.cli import hints, metric_columns, parsing, table
from fedoperator.client import changes, manifest, training_reader
from fedoperator.client.export_command import build_commands
from fedoperator.common import escape
from fedoperator.common.formatting import format_score, seconds_between
from fedoperator.report.text import result_text
from fedoperator.rounds.scores.totals import Totals
from fedoperator.verdicts import findings, score_table
from fedoperator.verdicts.caveats import list_caveats
from fedoperator.verdicts.result import Result, find_result

DESCRIPTION = """\
Compare trainings: their results, each participant's scores with a column for each training, and the
spec fields that differ from the first. For two, it also shows each round's model digest, main
metric, loss and duration. A RUN is a manifest, the --out directory of a local run, or NAME or
NAMESPACE/NAME on the cluster.

The totals below the participants' scores are weighted by test records, whatever spec.weight says.
It warns if their numbers, or SFT's checksums, show that trainings had different test records. To
compare such models, run `fedtrain predict` with each on the same file.

A sha256 digest cannot be compared with a blake3 digest, so such rounds are shown as "unknown"."""

EXIT_DIFFERENT = 3
_MODELS = {True: "same", False: "differs", None: "unknown"}

type _Changes = Sequence[tuple[str, str, str]]


def add_parser(commands: parsing.Commands) -> None:
    diff = parsing.add_command(
        commands,
        "diff",
        help="compare trainings",
        description=DESCRIPTION,
        exits={0: "no differences", EXIT_DIFFERENT: "the specs or the models differ"},
    )
    # With one argument for all of them, no flag could follow the first.
    for count, text in ((1, "manifest, run directory or name"), ("+", "those to compare it with")):
        diff.add_argument("runs", metavar="RUN", nargs=count, action="extend", help=text)
    parsing.add_cluster_flags(diff)
    parsing.add_output_flag(diff)
    diff.add_argument("--all", action="store_true", help="show all metrics")
    diff.set_defaults(act=run)


@dataclass(frozen=True)
class Side:
    """One of the compared; `spec` has its defaults filled in. A manifest has no `training`."""

    spec: dict[str, Any]
    rounds: Mapping[int, FederatedRound]
    training: Training | None = None

    @cached_property
    def result(self) -> Result | None:
        return find_result(self.training, self.rounds.values()) if self.training else None

    @cached_property
    def scores(self) -> dict[str, score_table.Scores]:
        if self.training is None or self.result is None:
            return {}
        return score_table.list_scores(self.training, self.result, self.rounds.values())


def run(options: argparse.Namespace) -> int:
    sides = [_load_side(given, options) for given in options.runs]
    fields = [list(changes.diff(sides[0].spec, side.spec)) for side in sides]
    rounds = [list(compare_rounds(sides[0], side)) for side in sides]
    differ = any(fields) or any(row["same"] is False for rows in rounds for row in rows)
    code = EXIT_DIFFERENT if differ else 0
    is_pair = len(sides) == 2
    if options.output == "json":
        parsing.print_json(
            _describe_pair(sides, fields[1], rounds[1])
            if is_pair
            else _describe_runs(options.runs, sides, fields)
        )
        return code
    names = _choose_metrics(sides, show_all=options.all)
    labels = [*string.ascii_uppercase, *map(str, range(27, len(sides) + 1))][: len(sides)]
    if any(side.result for side in sides):
        _print_results(dict(zip(labels, sides, strict=True)), names, options)
    for label, own in zip(labels, fields, strict=True):
        for change in own:
            print(("" if is_pair else f"A → {label}: ") + changes.format_change(*change))
    if not any(fields):
        print("the specs are equal")
    if is_pair and rounds[1]:
        print()
        headers = ("round", "model", *names, "seconds")
        table.print_table(headers, [_cells(row, names) for row in rounds[1]], fit=not options.all)
        metric_columns.print_notes(names, *(side.rounds.values() for side in sides))
        if sides[0].spec.get("weight") != sides[1].spec.get("weight"):
            print("Each training weights these means by its own spec.weight, so they can differ.")
    return code


def _describe_pair(
    sides: Sequence[Side], fields: _Changes, rows: Sequence[dict[str, Any]]
) -> dict[str, Any]:
    a, b = (_to_json(side.result) if side.result else None for side in sides)
    return {
        "results": {"a": a, "b": b},
        "testRecordsDiffer": bool(_compare_tests(*sides)),
        "fields": [{"field": f, "a": a, "b": b} for f, a, b in fields],
        "rounds": [row for row in rows if _is_paired(row)],
        "unpairedRounds": [row for row in rows if not _is_paired(row)],
    }


def _describe_runs(
    names: Sequence[str], sides: Sequence[Side], fields: Sequence[_Changes]
) -> dict[str, Any]:
    runs = [
        {
            "name": name,
            "result": _to_json(side.result) if side.result else None,
            "participants": {who: asdict(scores) for who, scores in side.scores.items()},
            "fields": [{"field": f, "a": a, "b": b} for f, a, b in own],
        }
        for name, side, own in zip(names, sides, fields, strict=True)
    ]
    differ = any(_compare_tests(*pair) for pair in itertools.combinations(sides, 2))
    return {"runs": runs, "testRecordsDiffer": differ}


def _print_results(
    sides: Mapping[str, Side], names: Sequence[str], options: argparse.Namespace
) -> None:
    flags = hints.format_cluster_flags(options)
    for given, (label, side) in zip(options.runs, sides.items(), strict=True):
        lines = [f"{label}: {given}", *_describe_result(side, names, given, flags)]
        print(*map(escape.line, lines), sep="\n   ")
    scored = [label for label, side in sides.items() if side.result and side.result.metrics]
    for label in scored[1:]:
        if other_tests := _compare_tests(sides[scored[0]], sides[label]):
            warning = f"{scored[0]} and {label} were tested on different records ({other_tests})"
            print(escape.line(f"{warning}, so their scores cannot be compared."))
    print()
    for name in names:
        _print_scores(name, sides)


def _print_scores(metric: str, sides: Mapping[str, Side]) -> None:
    """A row for each participant, a column for each training, and a row of totals."""
    columns, rows = [side.scores for side in sides.values()], []
    for name in sorted({name for one in columns for name in one if metric in one[name].metrics}):
        own = [column.get(name) for column in columns]
        records = dict.fromkeys(f"{one.records:,}" for one in own if one and one.records)
        values = [one.metrics.get(metric) if one else None for one in own]
        rows.append([name, " / ".join(records) or "-", *map(format_score, values)])
    if rows:
        totals = score_table.compute_totals(metric, columns, [one.result for one in sides.values()])
        rows.append([f"({totals.basis})", "", *map(format_score, totals.values)])
        table.print_table([metric, "records", *sides], rows)
        print()


def _compare_tests(a: Side, b: Side) -> str:
    """What shows that the two results have other test records, or "" if nothing does. Without
    checksums, two sets of the same size and labels pass for the same."""
    one, other = a.result, b.result
    if one is None or other is None or not (one.metrics and other.metrics):
        return ""
    sizes = [result.coverage.records if result.coverage else None for result in (one, other)]
    if all(sizes) and sizes[0] != sizes[1]:
        return f"{sizes[0]:,} and {sizes[1]:,}"
    for name in sorted(a.scores.keys() & b.scores.keys()):
        sizes = [side.scores[name].records for side in (a, b)]
        if all(sizes) and sizes[0] != sizes[1]:
            return f"{sizes[0]:,} and {sizes[1]:,} at {name}"
        checksums = {side.scores[name].checksum for side in (a, b)}
        if len(checksums - {None}) > 1:
            return f"other files or another sample at {name}"
    supports, other_supports = _count_by_label(one), _count_by_label(other)
    for label, count in supports.items():
        if other_supports.get(label, count) != count:
            return f"{count:,} and {other_supports[label]:,} with the label {label}"
    return ""


def _count_by_label(result: Result) -> dict[str, int]:
    labels = result.label_scores.labels if result.label_scores else []
    return {one.label: one.support for one in labels}


def _to_json(result: Result) -> dict[str, Any]:
    """The fields of status.result, and the caveats."""
    stored = StoredResult(**{name: getattr(result, name) for name in StoredResult.model_fields})
    return stored.to_dict() | {"caveats": list_caveats(result)}


def _choose_metrics(sides: Sequence[Side], *, show_all: bool) -> list[str]:
    names = []
    for side in sides:
        if side.training is not None:
            names += metric_columns.choose(side.training, side.rounds.values(), show_all=show_all)
    return list(dict.fromkeys(names))


def _describe_result(side: Side, names: Sequence[str], given: str, flags: str) -> Iterator[str]:
    if side.training is None or side.result is None:
        yield "no model"
        return
    metrics = side.result.metrics
    totals = Totals.from_scores(side.result)
    scores = replace(totals, metrics={name: metrics[name] for name in names if name in metrics})
    records = list(side.rounds.values())
    commands = build_commands(side.training, given, flags)
    yield f"result: {result_text.describe_with_warning(side.training, records, commands)}"
    yield scores.format(", ") or "no scores of this model were reported"
    yield from findings.format_lines(side.result)


def _load_side(given: str, options: argparse.Namespace) -> Side:
    if not training_reader.is_run_dir(given) and _is_file(given):
        document = manifest.load_valid(given).training
        return Side(TrainingSpec.model_validate(document["spec"]).to_dict(), {})
    found = training_reader.resolve(given, options)
    training = found.get_training()
    rounds = {record.spec.round: record for record in found.list_rounds(training)}
    return Side(training.spec.to_dict(), rounds, training)


def _is_file(given: str) -> bool:
    return given == "-" or given.endswith((".yaml", ".yml", ".json")) or os.path.isfile(given)


def compare_rounds(a: Side, b: Side) -> Iterator[dict[str, Any]]:
    """One row for each round in which either training published a model, if both have begun."""
    if not (a.rounds and b.rounds):
        return
    for number in sorted(a.rounds.keys() | b.rounds.keys()):
        one, other = (_summarize_round(side.rounds.get(number)) for side in (a, b))
        digests = one["digest"], other["digest"]
        if any(digests):
            same = _is_same_model(*digests) if all(digests) else None
            yield {"round": number, "same": same, "a": one, "b": other}


def _is_paired(row: dict[str, Any]) -> bool:
    return bool(row["a"]["digest"] and row["b"]["digest"])


def _is_same_model(one: str, other: str) -> bool | None:
    """Whether two models have the same bytes; None if their digests have different algorithms."""
    algorithms = {digest.partition(":")[0] for digest in (one, other)}
    return one == other if len(algorithms) == 1 else None


def _summarize_round(record: FederatedRound | None) -> dict[str, Any]:
    status = record.status if record else RoundStatus()
    seconds = seconds_between(status.started_at, status.published_at)
    digest = status.global_model.digest if status.global_model else None
    metrics = {"metrics": dict(status.metrics), "fromCounts": list(status.from_counts)}
    return {"digest": digest, **metrics, "seconds": seconds}


def _cells(row: dict[str, Any], names: Sequence[str]) -> list[str]:
    a, b = row["a"], row["b"]
    model = _MODELS[row["same"]]
    if not _is_paired(row):
        model = "only A" if a["digest"] else "only B"
    cells = [str(row["round"]), model]
    for name in names:
        cells.append(_format_pair(a["metrics"].get(name), b["metrics"].get(name), "{:.4g}"))
    return [*cells, _format_pair(a["seconds"], b["seconds"], "{:.1f}")]


def _format_pair(one: float | None, other: float | None, form: str) -> str:
    """`0.91 → 0.93`, or a single value if the two are equal."""
    texts = ["-" if value is None else form.format(value) for value in (one, other)]
    return texts[0] if texts[0] == texts[1] else " → ".join(texts)
