"""Chooses the metrics that a table of rounds shows, and explains them below it."""

from collections.abc import Collection, Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.common import escape
from fedoperator.common.formatting import pluralize
from fedoperator.rounds.scores.totals import Totals, describe_series
from fedoperator.verdicts import main_metric, membership_risk, memorization
from fedoperator.verdicts.result import find_headline
from fedtrain.contract import MEMORIZATION_METRICS


def choose(training: Training, records: Collection[FederatedRound], *, show_all: bool) -> list[str]:
    """The main metric and the loss, or all metrics by importance."""
    scores = find_headline(training, records)
    models = [scores.metrics if scores else {}, *(one.status.metrics for one in records)]
    ranked = main_metric.rank(models, training.spec)
    if show_all:
        return [*ranked, *sorted(_list_others(records, ranked))]
    return main_metric.select_main_and_loss(ranked)


def print_notes(names: Sequence[str], *trainings: Collection[FederatedRound]) -> None:
    """Say what is left out of one or two trainings' rounds, and which totals are means, because
    those cannot be compared with totals over all records."""
    groups: dict[str, list[str]] = {}
    for name in names:
        if name not in MEMORIZATION_METRICS:  # which have totals of their own
            groups.setdefault(_describe_basis(name, trainings), []).append(name)
    for basis, metrics in groups.items():
        if basis:
            print(escape.line(f"{', '.join(metrics)}: {basis}"))
    if memorization.AUC in names:
        _print_risks(trainings)
    if hidden := _list_others([record for records in trainings for record in records], names):
        print(f"--all shows {pluralize(len(hidden), 'more metric')}.")


def _print_risks(trainings: Sequence[Collection[FederatedRound]]) -> None:
    """Say what each round's mean AUC hides."""
    labels = [" of A", " of B"] if len(trainings) > 1 else [""]
    for label, records in zip(labels, trainings, strict=True):
        for record in records:
            risk = membership_risk.describe(membership_risk.measure(record.status))
            if risk and memorization.AUC in record.status.metrics:
                where = f"round {record.spec.round}{label}"
                print(escape.line(f"{memorization.AUC} in {where} is a mean; {risk}"))


def _describe_basis(name: str, trainings: Sequence[Collection[FederatedRound]]) -> str:
    series = ([Totals.from_round(record.status) for record in records] for records in trainings)
    bases = [describe_series(totals, name) for totals in series]
    first, second = bases[0], bases[-1]
    if first and second and first != second:
        return f"{first} in the first, {second} in the second"
    return first or second


def _list_others(records: Collection[FederatedRound], names: Sequence[str]) -> set[str]:
    return {name for record in records for name in record.status.metrics}.difference(names)
