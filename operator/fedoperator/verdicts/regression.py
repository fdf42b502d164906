"""Finds out whether a global model scores worse than the initial model."""

from collections.abc import Collection, Mapping

from fedoperator.api.base import Model
from fedoperator.api.baseline_status import Baselines
from fedoperator.api.training import TrainingSpec
from fedoperator.verdicts import gain, main_metric
from fedoperator.verdicts.measured import Measured, pool


class Fall(Model):
    """A model's `value` of `metric`, and the better one that the same evaluators gave the `initial`
    model. `may_be_chance` says that the difference was tested, and is not significant."""

    metric: str
    value: float
    initial: float
    may_be_chance: bool


def find_fall(spec: TrainingSpec, baselines: Baselines) -> Fall | None:
    """How the model `together` has fallen by the main metric, or None if it has not."""
    rows = [row for row in gain.list_measured(baselines).values() if row.initial and row.together]
    return _judge(spec, pool(rows, gain.find_totals(baselines))) if rows else None


def find_fall_of_totals(
    spec: TrainingSpec,
    baselines: Baselines,
    metrics: Mapping[str, float],
    from_counts: Collection[str],
) -> Fall | None:
    """The same for a model that everybody has scored, but of which only totals are left."""
    if not all(row.initial and not row.missing for row in baselines.participants):
        return None
    return _judge(spec, Measured(initial=select_initial(baselines, from_counts), together=metrics))


def select_initial(baselines: Baselines, from_counts: Collection[str]) -> dict[str, float]:
    """The initial model's totals: over all records for `from_counts`, and otherwise means."""
    means, counted = baselines.mean.initial, baselines.from_counts.initial
    initial = {name: value for name, value in means.items() if name not in from_counts}
    initial |= {name: value for name, value in counted.items() if name in from_counts}
    return initial


def compare_with_initial(measured: Measured, goal: main_metric.Goal) -> gain.Gain | None:
    """The comparison by the main metric, if the shared model is behind the initial one."""
    for name in main_metric.rank(measured.models, goal):
        criterion = main_metric.find_criterion(name, goal)
        if criterion and (found := gain.compare(measured, criterion, "initial")):
            return found if found.is_behind else None
    return None


def _judge(spec: TrainingSpec, measured: Measured) -> Fall | None:
    if (found := compare_with_initial(measured, spec)) is None:
        return None
    return Fall(
        metric=found.criterion.metric,
        value=found.together,
        initial=found.other,
        may_be_chance=not found.is_worse,
    )
