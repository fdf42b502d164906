"""Computes status.baselines, which compares the initial, solo-trained and global models."""

from collections.abc import Sequence

from fedoperator.api.baseline_status import (
    COLUMNS,
    Baselines,
    ParticipantScores,
    ResultTotals,
    Scores,
)
from fedoperator.api.round import FederatedRound, Rounds
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.formatting import join_first
from fedoperator.rounds.attempts import result_parsing, size_limit
from fedoperator.rounds.scores import evaluation, scoring
from fedoperator.verdicts import means
from fedoperator.verdicts.measured import count_records, drop_ties
from fedtrain import contract
from fedtrain.contract import Role

_TEXT_BUDGET = 120_000
"""Characters for the causes of all missing results together."""


def compare(training: Training, rounds: Rounds, best: int | None) -> Baselines | None:
    """The new status.baselines. What came from rounds that `rounds` lacks stays as it was.

    best: the round of status.result, if there is one.
    """
    spec, old = training.spec, training.status.baselines or Baselines()
    if not spec.baselines:
        return None
    rows = {row.name: row for row in old.participants}
    table = [rows.get(name) or ParticipantScores(name=name) for name in spec.evaluator_names]
    number, mean, model = old.round, old.mean, old.initial_model
    # Sums cannot be corrected for a participant that has been removed since.
    counted = old.from_counts if rows.keys() <= {row.name for row in table} else Scores()
    if (first := rounds.get(0)) is not None:
        model = first.status.global_model or model
        if first.status.evaluation:
            counted = counted.replace(initial=_find_scores(table, first.status, Role.EVALUATE))
            table = _fill_column(spec, table, "initial", first.status.evaluation)
            if not number:
                mean = _average(spec, table, first.status.evaluation)
    evaluated = [
        n for n, rnd in rounds.items() if n >= max(1, number) and evaluation.is_over(rnd.status)
    ]
    if evaluated:
        number = max(evaluated)
        status = rounds[number].status
        table = _fill_column(spec, table, "together", status.evaluation)
        table = _fill_column(spec, table, "alone", status.alone)
        mean = _average(spec, table, status.evaluation)
        counted = counted.replace(
            together=_find_scores(table, status, Role.EVALUATE),
            alone=_find_scores(table, status, Role.ALONE),
        )
    result = old.result
    if best is not None and best in rounds and evaluation.is_over(rounds[best].status):
        table, result = _add_result(spec, table, rounds[best])
    elif result is not None and not rows.keys() <= {row.name for row in table}:
        result = _total_again(spec, table, result)
    return Baselines(
        result=result,
        round=number,
        participants=table,
        mean=mean,
        from_counts=counted,
        initial_model=model if spec.keeps_initial_model else None,
    )


def _add_result(
    spec: TrainingSpec, table: Sequence[ParticipantScores], best: FederatedRound
) -> tuple[list[ParticipantScores], ResultTotals]:
    """Copy the scores of the best round, which later rounds replace in `together`."""
    scored = _fill_column(spec, table, "together", best.status.evaluation)
    rows = [
        row.replace(result=own.together or None, result_records=(own.records or {}).get("together"))
        for row, own in zip(table, scored, strict=True)
    ]
    return rows, ResultTotals(
        round=best.spec.round,
        mean=_average(spec, scored, best.status.evaluation),
        from_counts=_find_scores(scored, best.status, Role.EVALUATE),
    )


def _total_again(
    spec: TrainingSpec, table: Sequence[ParticipantScores], old: ResultTotals
) -> ResultTotals:
    """The result's totals after a participant has been removed from the table."""
    weights = [TaskStatus(name=row.name, samples=row.result_records) for row in table]
    rows = [row.select_result() for row in table]
    return ResultTotals(round=old.round, mean=_average(spec, rows, weights))


def _find_scores(
    table: Sequence[ParticipantScores], status: RoundStatus, role: Role
) -> dict[str, float]:
    """The scores over all records, unless the table lacks one of their participants."""
    names = {row.name for row in table}
    is_shown = all(t.name in names and t.metrics for t in scoring.list_reported(status, role))
    return scoring.find_scores(status, role) if is_shown else {}


def _fill_column(
    spec: TrainingSpec, table: Sequence[ParticipantScores], column: str, tasks: Sequence[TaskStatus]
) -> list[ParticipantScores]:
    """Replace one column of the table with the results of `tasks`."""
    by_name, cells = {task.name: task for task in tasks}, len(COLUMNS) * len(table)
    limit = max(1, min(contract.METRICS_LIMIT, size_limit.METRICS_BUDGET // cells))
    filled = []
    for row in table:
        task = by_name.get(row.name, TaskStatus())
        missing = {name: why for name, why in row.missing.items() if name != column}
        if task.is_lost:
            why = f"{task.reason or task.state}: {task.message}"
            missing[column] = why[: min(300, _TEXT_BUDGET // cells)]
        reported = task.metrics if task.state == "Reported" else {}
        metrics = contract.select_scores(reported)
        if column == "initial":
            metrics = drop_ties(metrics)
        metrics = size_limit.select_metrics(spec, metrics, limit)
        if metrics:
            metrics |= {
                n: value for n, value in reported.items() if n in contract.COMPARISON_METRICS
            }
        records = {name: count for name, count in (row.records or {}).items() if name != column}
        count = count_records(task.samples, spec.weight.unit, is_recipe=spec.recipe is not None)
        if metrics and count:
            records[column] = count
        filled.append(row.replace(**{column: metrics}, missing=missing, records=records or None))
    return filled


def _average(
    spec: TrainingSpec, table: Sequence[ParticipantScores], evaluations: Sequence[TaskStatus]
) -> Scores:
    """The mean of each column. All columns of a metric have the same participants and weights."""
    samples = {task.name: task.samples for task in evaluations}
    measured = {name for row in table for c in COLUMNS for name in getattr(row, c)}
    comparable = {name: means.select_comparable(table, name) for name in measured}

    def keep_comparable(row: ParticipantScores, column: str) -> TaskStatus:
        own = getattr(row, column)
        metrics = {name: value for name, value in own.items() if row.name in comparable[name]}
        state = "Reported" if metrics else "Dropped"
        task = {"name": row.name, "samples": samples.get(row.name), "metrics": metrics}
        return TaskStatus.model_validate({**task, "state": state})

    return Scores(
        **{
            c: result_parsing.mean_metrics(spec, [keep_comparable(r, c) for r in table])
            for c in COLUMNS
        }
    )


def describe_missing(baselines: Baselines | None) -> str:
    """`; the baseline Alone is missing for north`, to end a message with, or an empty text."""
    text = ""
    for column in ("initial", "alone"):
        rows = baselines.participants if baselines else []
        if names := [row.name for row in rows if column in row.missing]:
            text += f"; the baseline {column.capitalize()} is missing for {join_first(names, 3)}"
    return text
