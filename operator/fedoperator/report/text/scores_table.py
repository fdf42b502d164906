"""Lays out each participant's scores in a training with `rounds: 0`, for `fedtrain run`, `watch`,
`describe` and the report."""

from collections.abc import Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.common import escape
from fedoperator.common.formatting import align_columns, format_score
from fedoperator.report.text.baselines_table import Table
from fedoperator.verdicts import main_metric
from fedtrain.contract import select_scores

_TITLE = "Scores by participant"
_MAX_ROWS = 20
_MAX_WIDTH = 120


def tabulate(
    training: Training, records: Sequence[FederatedRound | None], names: Sequence[str] = ()
) -> Table | None:
    """The table of all metrics or those in `names`, or None if the training has rounds or its
    evaluation has not begun."""
    spec = training.spec
    tasks = [task for record in records if record for task in record.status.evaluation]
    if not spec.only_evaluates or not tasks:
        return None
    names = names or sorted({name for task in tasks for name in select_scores(task.metrics)})
    rows = [
        (task.name, str(task.samples or "-"), *(format_score(task.metrics.get(n)) for n in names))
        for task in tasks
        if task.metrics
    ]
    notes = [
        f"{task.name} has no result: {task.reason or task.state}: {task.message}"
        for task in tasks
        if task.is_lost
    ]
    if spec.budget is not None and spec.evaluator is None:
        notes.append("With a privacy budget, the scores stay on each participant's scratch volume.")
    return Table(title=_TITLE, headers=("participant", "samples", *names), rows=rows, notes=notes)


def format_lines(
    training: Training, records: Sequence[FederatedRound], *, show_all: bool
) -> list[str]:
    """The table for a terminal, with only the main metrics if it would be too wide."""
    table = tabulate(training, records)
    if table is None:
        return []
    if show_all:
        return _format_table(table, len(table.rows) + len(table.notes))
    if max(map(len, align_columns(table.headers, table.rows))) <= _MAX_WIDTH:
        return _format_table(table, _MAX_ROWS)
    ranked = main_metric.rank([record.status.metrics for record in records], training.spec)
    narrow = tabulate(training, records, main_metric.select_main_and_loss(ranked))
    return [*_format_table(narrow, _MAX_ROWS), "`fedtrain describe --all` shows more metrics."]


def _format_table(table: Table | None, limit: int) -> list[str]:
    """Up to `limit` rows, and as many notes."""
    if table is None or not (table.rows or table.notes):
        return []
    lines = align_columns(table.headers, table.rows[:limit]) if table.rows else []
    lines += map(escape.line, table.notes[:limit])
    if more := len(table.rows[limit:]) + len(table.notes[limit:]):
        lines.append(f"and {more} more participants, which `fedtrain describe --all` shows")
    return ["", f"{table.title}:", *lines]
