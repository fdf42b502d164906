"""Builds the rows that compare the models initial, alone and together, for every view.

`scores` maps each participant to an object with an attribute for each of the `columns`, which
holds that model's metrics, as in `Measured`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from fedoperator.common.formatting import format_score
from fedtrain.contract import select_scores

_MODEL_NAMES = {"together": "shared", "adapted": "fine-tuned"}


@dataclass(frozen=True, slots=True)
class Row:
    """One metric at one participant, with a value for each column, or None for a gap."""

    metric: str
    participant: str
    values: list[float | None]

    def format_cells(self) -> tuple[str, ...]:
        return (self.metric, self.participant, *map(format_score, self.values))


def name_model(column: str) -> str:
    """What views call the model of a column, whose own name is a field of stored scores."""
    return _MODEL_NAMES.get(column, column)


def list_metrics(scores: Mapping[str, object], columns: Sequence[str]) -> list[str]:
    """The names of the measured scores."""
    models = [getattr(own, column) for own in scores.values() for column in columns]
    return sorted({metric for model in models for metric in select_scores(model)})


def list_rows(
    scores: Mapping[str, object], columns: Sequence[str], only: str | None = None
) -> list[Row]:
    """A row for each metric and participant, or for the metric `only`."""
    metrics = list_metrics(scores, columns) if only is None else [only]
    return [
        Row(metric, name, [getattr(own, column).get(metric) for column in columns])
        for metric in metrics
        for name, own in scores.items()
    ]
