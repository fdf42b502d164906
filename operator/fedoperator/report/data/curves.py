"""Per-round series for the report's plots: metrics, update norms and cosines, and epsilon."""

import math
import statistics
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import NamedTuple

from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.rounds.scores.totals import Totals, describe_series
from fedoperator.verdicts import direction, guarantee, main_metric

MAX_METRICS = 12
"""Maximum number of metrics that the report draws."""
MAX_LINES = 24
"""Participants drawn as individual lines; the band covers all of them."""

Values = tuple[float | None, ...]
"""The measured value of each round, or None for a round without a measured value."""


class ParticipantValue(NamedTuple):
    """A round's minimum or maximum. `name` is empty if the round recorded only the range."""

    name: str
    value: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Curve:
    """One plot: a main line (`center`, possibly all None) and a line per participant."""

    key: str
    title: str
    subtitle: str
    center_name: str
    center: Values
    by_participant: Mapping[str, Values]
    minimum: tuple[ParticipantValue | None, ...]
    maximum: tuple[ParticipantValue | None, ...]
    omitted: int
    """Number of participants without a line in the plot."""
    limit: float | None = None
    """The privacy budget, which the plot of epsilon marks."""
    initial: float | None = None
    """The initial model's score, which the plots of the global model mark."""

    @property
    def is_empty(self) -> bool:
        return all(v is None for v in self.center) and all(e is None for e in self.minimum)


def metric_names(spec: TrainingSpec, records: Sequence[FederatedRound]) -> list[str]:
    """All metric names by importance, those of the global model before those of training."""
    evaluated = main_metric.rank([record.status.metrics for record in records], spec)
    trained = main_metric.rank([p.metrics for r in records for p in r.status.participants], spec)
    return list(dict.fromkeys([*evaluated, *trained]))


def metric_curves(
    spec: TrainingSpec, records: Sequence[FederatedRound], initial: Mapping[str, float]
) -> tuple[list[Curve], int]:
    """The non-empty evaluation and training plots, and the number of metrics omitted."""
    names = metric_names(spec, records)
    found = []
    for name in names[:MAX_METRICS]:
        better = direction.describe(spec.less_is_better(name))
        basis = describe_series((Totals.from_round(r.status) for r in records), name)
        evaluated = build_curve(
            f"model-{name}",
            f"{name} of the shared model" + (f", {basis}" if basis else ""),
            f"by round; {better}",
            ("shared model", [finite(r.status.metrics.get(name)) for r in records]),
            [_metric_values(record.status.evaluation, name) for record in records],
        )
        found += [
            replace(evaluated, initial=initial.get(name)),
            build_curve(
                f"training-{name}",
                f"{name} in training",
                f"reported by participants with their updates; {better}",
                ("weighted mean", [record.status.training_metric(name) for record in records]),
                [_metric_values(record.status.participants, name) for record in records],
            ),
        ]
    return [c for c in found if not c.is_empty], max(0, len(names) - MAX_METRICS)


def select_main(found: Sequence[Curve]) -> list[Curve]:
    """The main metric's plot and that of a loss. Without another loss, the next plot stands in."""
    losses = [one for one in found[1:] if main_metric.is_loss(one.key)]
    return [*found[:1], *(losses or found[1:])[:1]]


def update_curves(records: Sequence[FederatedRound]) -> list[Curve]:
    """Plots of update norms and cosines, where recorded. Large rounds record only their range."""
    wanted = (
        ("norm", "update norm", "Euclidean norm of each accepted update's parameters"),
        (
            "cosine",
            "update cosine similarity",
            "similarity between each update and the aggregate; 1 means the same direction",
        ),
    )
    found = []
    for key, title, subtitle in wanted:
        rounds = [_values(r.status.participants, attrgetter(key)) for r in records]
        ranges = [getattr(r.status.measured, f"{key}s", None) for r in records]
        medians = [
            _median(values) if given is None else finite(given.median)
            for values, given in zip(rounds, ranges, strict=True)
        ]
        one = build_curve(f"update-{key}", title, subtitle, ("median", medians), rounds)
        found.append(
            replace(
                one,
                minimum=_fill_from_range(one.minimum, [g and g.least for g in ranges]),
                maximum=_fill_from_range(one.maximum, [g and g.most for g in ranges]),
            )
        )
    return [c for c in found if not c.is_empty]


def budget_curves(training: Training, records: Sequence[FederatedRound]) -> list[Curve]:
    """The plot of the privacy budget that each participant's people have spent, if any have."""
    spec, found = training.spec, guarantee.judge_training(training)
    rounds = [_values(r.status.participants, attrgetter("epsilon")) for r in records]
    most = [
        max(record.epsilons.values()) if values else None
        for record, values in zip(records, rounds, strict=True)
    ]
    one = build_curve(
        "update-epsilon",
        "Privacy budget spent",
        found.annotate("epsilon per person at each participant; lower is more private"),
        ("most spent", most),
        rounds,
    )
    limit = spec.budget.epsilon if spec.budget else None
    return [] if one.is_empty else [replace(one, limit=limit)]


def build_curve(
    key: str,
    title: str,
    subtitle: str,
    center: tuple[str, Sequence[float | None]],
    rounds: Sequence[Mapping[str, float]],
) -> Curve:
    """Make one plot of values by round. rounds: for each round, the value of each participant."""
    names = sorted({name for values in rounds for name in values})
    shown = names if len(names) <= MAX_LINES else _outermost(names, rounds)
    return Curve(
        key=key,
        title=title,
        subtitle=subtitle,
        center_name=center[0],
        center=tuple(center[1]),
        by_participant={name: tuple(values.get(name) for values in rounds) for name in shown},
        minimum=tuple(_extreme(values, min) for values in rounds),
        maximum=tuple(_extreme(values, max) for values in rounds),
        omitted=len(names) - len(shown),
    )


def finite(value: float | None) -> float | None:
    """Return `value`, or None if it is NaN or too large for a float, as a page can't read those."""
    return value if value is not None and abs(value) <= sys.float_info.max else None


def _metric_values(tasks: Iterable[TaskStatus], name: str) -> dict[str, float]:
    return _values(tasks, lambda a: a.metrics.get(name))


def _values(tasks: Iterable[TaskStatus], read: Callable[[TaskStatus], object]) -> dict[str, float]:
    found = {}
    for task in tasks:
        value = read(task)
        if isinstance(value, int | float) and math.isfinite(value):
            found[task.name] = float(value)
    return found


def _outermost(names: Sequence[str], rounds: Sequence[Mapping[str, float]]) -> list[str]:
    """The participants with the lowest and highest final values, sorted by name."""
    last = {name: value for values in rounds for name, value in values.items()}
    ranked = sorted(names, key=lambda name: (last[name], name))
    return sorted({*ranked[: MAX_LINES // 2], *ranked[-(MAX_LINES // 2) :]})


def _extreme(values: Mapping[str, float], choose: Callable[..., str]) -> ParticipantValue | None:
    if not values:
        return None
    name = choose(sorted(values), key=values.__getitem__)
    return ParticipantValue(name=name, value=values[name])


def _fill_from_range(
    named: Sequence[ParticipantValue | None], values: Sequence[float | None]
) -> tuple[ParticipantValue | None, ...]:
    """Fill in each round's extreme from `values` where no participant's value is known."""
    return tuple(
        ParticipantValue(name="", value=value) if one is None and value is not None else one
        for one, value in zip(named, values, strict=True)
    )


def _median(values: Mapping[str, float]) -> float | None:
    return statistics.median(values.values()) if values else None
