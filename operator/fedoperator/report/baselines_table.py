"""Lays out status.baselines as a table, for `fedtrain run`, `fedtrain describe` and the report."""

from collections.abc import Iterator
from dataclasses import dataclass

from fedoperator.api.baseline_status import COLUMNS, Baselines, Scores
from fedoperator.api.training import Training
from fedoperator.rounds.scores import totals
from fedoperator.verdicts import comparison

TERMINAL_ROWS = 20
"""Number of participants that a terminal lists by name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BaselinesTable:
    """A row for each metric and participant. notes: what is missing, and why."""

    title: str
    headers: tuple[str, ...]
    rows: list[tuple[str, ...]]
    notes: list[str]


def tabulate(training: Training, limit: int = 1000) -> BaselinesTable | None:
    """The table, naming up to `limit` participants, or None if there is nothing to show yet."""
    baselines, spec = training.status.baselines, training.spec
    if baselines is None:
        return None
    columns = list_columns(training)
    everyone = {row.name: row for row in baselines.participants}
    listed: dict[str, Scores] = {row.name: row for row in baselines.participants[:limit]}
    rows = [
        row.format_cells()
        for metric in comparison.list_metrics(everyone, columns)
        for row in comparison.list_rows(listed | _find_total(baselines, metric), columns, metric)
    ]
    notes = [*list_caveats(training, limit), *_explain_gaps(baselines, columns, limit)]
    if not rows and not notes and baselines.round:
        if spec.budget is not None and spec.evaluator is None:
            notes.append(
                "With a privacy budget, metrics stay on each participant's scratch volume. "
                "`fedtrain describe` shows them to whoever may read it."
            )
        else:
            notes.append("There is nothing to compare: no evaluation reported a metric.")
    if not rows and not notes:
        return None
    count = "1 round" if baselines.round == 1 else f"{baselines.round} rounds"
    title = f"Baselines after {count}" if baselines.round else "Baselines"
    return BaselinesTable(
        title=title, headers=("metric", "participant", *columns), rows=rows, notes=notes
    )


def list_columns(training: Training) -> list[str]:
    return [c for c in COLUMNS if c == "together" or c.capitalize() in training.spec.baselines]


def list_caveats(training: Training, limit: int) -> Iterator[str]:
    """Which results of the first `limit` participants are missing, or not quite comparable."""
    columns = list_columns(training)
    for row in (training.status.baselines or Baselines()).participants[:limit]:
        for column in columns:
            if column in row.missing:
                yield f"{row.name} has no result for {column}: {row.missing[column]}"
    if "alone" in columns and training.status.abandoned_rounds:
        yield "Training alone includes the rounds that the federation abandoned."


def _find_total(baselines: Baselines, metric: str) -> dict[str, Scores]:
    """The row below several participants, with a name that none of them can have."""
    if len(baselines.participants) < 2:
        return {}
    if baselines.has_totals(metric):
        return {f"({totals.OVER_RECORDS})": baselines.from_counts}
    return {f"({totals.MEAN})": baselines.mean}


def _explain_gaps(baselines: Baselines, columns: list[str], limit: int) -> Iterator[str]:
    participants = baselines.participants
    if len(participants) > limit:
        yield f"{len(participants) - limit} more participants are in status.baselines."
    counts = {sum(len(getattr(row, column)) for column in columns) for row in participants}
    if len(counts) > 1:
        yield "The means leave out participants with a gap in their row."
