"""Collects the values of the report's plots, which show metrics, norms and cosines of updates, and
spent privacy budgets by round."""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from fedoperator.api.round import FederatedRound, TaskStatus
from fedoperator.api.training import TrainingSpec

MAX_METRICS = 12
"""Maximum number of metrics that the report draws."""
MAX_LINES = 24
"""Maximum number of participants with a line of their own in a plot; the plot's band covers all
participants."""

Values = tuple[float | None, ...]
"""The measured value of each round, or None for a round without a measured value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ParticipantValue:
    """The smallest or largest value that a participant had in a round. name: the participant with
    the value; empty if the FederatedRound has only the range of the values."""

    name: str
    value: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Curve:
    """One plot. centre: the values of the plot's main line, which may all be None. own: the values
    of each participant's line in the plot."""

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

    @property
    def is_empty(self) -> bool:
        return all(v is None for v in self.center) and all(e is None for e in self.minimum)


def metric_names(spec: TrainingSpec, records: Sequence[FederatedRound]) -> list[str]:
    """Names of all metrics: first the metric of spec.stop, then accuracy and loss, then all others
    by name."""
    names = {
        name
        for record in records
        for found in (record.status.metrics, *(p.metrics for p in record.status.participants))
        for name in found
    }
    first = [spec.stop.metric] if spec.stop is not None else []
    first += ["accuracy", "loss"]
    return sorted(names, key=lambda name: (first.index(name) if name in first else 9, name))


def metric_curves(spec: TrainingSpec, records: Sequence[FederatedRound]) -> tuple[list[Curve], int]:
    """The plots of the first MOST metrics, and the number of metrics without plots. A metric has
    one plot for the global model and one for the training, unless a plot would be empty."""
    names = metric_names(spec, records)
    found = []
    for name in names[:MAX_METRICS]:
        better = "less is better" if spec.less_is_better(name) else "more is better"
        found += [
            build_curve(
                f"model-{name}",
                f"{name} of the global model",
                f"as measured after the round; {better}",
                ("global model", [finite(r.status.metrics.get(name)) for r in records]),
                [_metric_values(record.status.evaluation, name) for record in records],
            ),
            build_curve(
                f"training-{name}",
                f"{name} in training",
                f"as the scripts reported it with their updates; {better}",
                ("weighted mean", [record.status.training_metric(name) for record in records]),
                [_metric_values(record.status.participants, name) for record in records],
            ),
        ]
    return [c for c in found if not c.is_empty], max(0, len(names) - MAX_METRICS)


def update_curves(records: Sequence[FederatedRound]) -> list[Curve]:
    """Plots of the spent privacy budget, and of the updates' norms and cosines, if the
    FederatedRounds have these values. The FederatedRound of a large round has only the range of
    norms and cosines, not the values of each participant."""
    wanted = (
        ("norm", "norm of the updates", "Euclidean norm of each accepted update's parameters"),
        (
            "cosine",
            "cosine of the updates",
            "cosine between an update and the combined update; 1 means the same direction",
        ),
    )
    found = [_budget_curve(records)]
    for key, title, subtitle in wanted:
        rounds = [_values(r.status.participants, _field(key)) for r in records]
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


def _budget_curve(records: Sequence[FederatedRound]) -> Curve:
    """The plot of the privacy budget that each participant's patients have spent."""
    rounds = [_values(r.status.participants, _field("epsilon")) for r in records]
    return build_curve(
        "update-epsilon",
        "epsilon of each patient",
        "the part of spec.privacy.budget that the participants' patients have spent so far",
        ("largest", [max(values.values(), default=None) for values in rounds]),
        rounds,
    )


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
    """Return `value`, or None if `value` is infinite or NaN, because JSON has no such numbers."""
    return value if value is not None and math.isfinite(value) else None


def _metric_values(tasks: Iterable[TaskStatus], name: str) -> dict[str, float]:
    return _values(tasks, lambda a: a.metrics.get(name))


def _values(tasks: Iterable[TaskStatus], read: Callable[[TaskStatus], object]) -> dict[str, float]:
    found = {}
    for task in tasks:
        value = read(task)
        if isinstance(value, int | float) and math.isfinite(value):
            found[task.name] = float(value)
    return found


def _field(name: str) -> Callable[[TaskStatus], object]:
    return lambda task: getattr(task, name)


def _outermost(names: Sequence[str], rounds: Sequence[Mapping[str, float]]) -> list[str]:
    """The participants that get a line of their own: those with the smallest and largest last
    values, sorted by name."""
    last = {name: value for values in rounds for name, value in values.items()}
    ranked = sorted(names, key=lambda name: (last[name], name))
    return sorted({*ranked[: MAX_LINES // 2], *ranked[-(MAX_LINES // 2) :]})


def _extreme(values: Mapping[str, float], choose: Callable[..., str]) -> ParticipantValue | None:
    if not values:
        return None
    name = choose(sorted(values), key=lambda name: values[name])
    return ParticipantValue(name=name, value=values[name])


def _fill_from_range(
    named: Sequence[ParticipantValue | None], values: Sequence[float | None]
) -> tuple[ParticipantValue | None, ...]:
    """The smallest or largest value of each round. If a FederatedRound lacks the values of single
    participants, the value comes from `values`."""
    return tuple(
        ParticipantValue(name="", value=value) if one is None and value is not None else one
        for one, value in zip(named, values, strict=True)
    )


def _median(values: Mapping[str, float]) -> float | None:
    ranked = sorted(values.values())
    middle = len(ranked) // 2
    if not ranked:
        return None
    return ranked[middle] if len(ranked) % 2 else (ranked[middle - 1] + ranked[middle]) / 2
