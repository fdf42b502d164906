"""Finds out whether a global model scores worse than the initial model."""

from collections.abc import Collection, Mapping

from fedoperator.api.base import Model
from fedoperator.api.baseline_status import Baselines
from fedoperator.api.training import TrainingSpec
from fedoperator.verdicts import gain, main_metric, means
from fedoperator.verdicts.measured import Measured, count_repeats, pool
from fedtrain.contract import GROUP_SIZE


class Fall(Model):
    """A model's `value` of `metric`, and the better one that the same evaluators gave the `initial`
    model. `may_be_chance` says that the difference was tested, and is not significant."""

    metric: str
    value: float
    initial: float
    may_be_chance: bool


class Loser(Model):
    """An evaluator whose verdict is "worse than before training"."""

    name: str
    is_tested: bool


def list_losers(spec: TrainingSpec, baselines: Baselines) -> list[Loser]:
    """Those for whom the model `together` has fallen, which a better total can hide."""
    losers = []
    for name, row in gain.list_measured(spec, baselines).items():
        found = gain.judge(row, spec)
        if found and found.verdict is gain.Verdict.WORSE_THAN_BEFORE:
            losers.append(Loser(name=name, is_tested=found.interval is not None))
    return losers


def find_fall(spec: TrainingSpec, baselines: Baselines) -> Fall | None:
    """How the model `together` has fallen, or None if it has not."""
    baselines = drop_alone(spec, baselines)
    measured = gain.list_measured(spec, baselines).values()
    rows = [row for row in measured if row.initial and row.together]
    return _judge(spec, pool(rows, gain.find_totals(baselines))) if rows else None


def drop_alone(spec: TrainingSpec, baselines: Baselines) -> Baselines:
    """The baselines as if nobody had trained alone.

    The stored means leave out whoever lacks the baseline Alone, although that evaluator counts
    when a model is compared with the initial one. Such means are computed again, with the test
    records as the samples.
    """
    rows = [row.replace(alone={}) for row in baselines.participants]
    initial, together = dict(baselines.mean.initial), dict(baselines.mean.together)
    for metric in {name for row in rows for name in row.initial.keys() & row.together.keys()}:
        both = [row for row in rows if metric in row.initial and metric in row.together]
        samples = {row.name: (row.records or {}).get("together") for row in both}
        if samples.keys() != means.select_comparable(baselines.participants, metric):
            weights = means.weigh(spec, samples)
            before = {row.name: row.initial[metric] for row in both}
            after = {row.name: row.together[metric] for row in both}
            initial[metric] = means.average(metric, before, weights)
            together[metric] = means.average(metric, after, weights)
    mean = baselines.mean.replace(initial=initial, together=together)
    return baselines.replace(participants=rows, mean=mean)


def find_fall_of_totals(
    spec: TrainingSpec,
    baselines: Baselines,
    metrics: Mapping[str, float],
    from_counts: Collection[str],
) -> Fall | None:
    """The same for a model that everybody has scored, but of which only totals are left."""
    initial = select_initial(baselines, from_counts, is_together=False)
    measured = Measured(initial=initial, together=metrics)
    if spec.recipe is not None:  # Everybody has the same test records in every round.
        rows = list(gain.list_measured(spec, baselines).values())
        count = sum(row.records.get("initial", 0) for row in rows)
        measured = Measured(
            initial=initial | {GROUP_SIZE: count_repeats(rows)},
            together=metrics,
            records={"initial": count, "together": count} if count else {},
            is_recipe=True,
        )
    return _judge(spec, measured)


def select_initial(
    baselines: Baselines, from_counts: Collection[str], *, is_together: bool
) -> dict[str, float]:
    """The initial model's totals that cover the same evaluators as those of a later model.

    Args:
        from_counts: The later model's metrics that are over all records; the others are means.
        is_together: Whether it is the model `together`. If not, everybody must have scored it.
    """
    rows, initial = baselines.participants, {}
    later = [row for row in rows if row.together] if is_together else rows
    # The means take their weights from the evaluation of `together`, which may have failed.
    lacks_weights = len(later) > 1 and all("together" in row.missing for row in later)
    averaged = {} if lacks_weights else baselines.mean.initial
    for metric, value in averaged.items():
        names = {row.name for row in later if metric in row.together or not is_together}
        if metric not in from_counts and names <= means.select_comparable(rows, metric):
            initial[metric] = value
    if not later or later == [row for row in rows if row.initial]:
        counted = baselines.from_counts.initial
        initial |= {metric: value for metric, value in counted.items() if metric in from_counts}
    return initial


def compare_with_initial(measured: Measured, goal: main_metric.Goal) -> gain.Gain | None:
    """The comparison by a recipe's deciding score or a script's main metric, if the shared model is
    behind the initial one."""
    if measured.is_recipe:
        found = gain.compare_by_deciding(measured, "initial", goal)
        return found if found and found.is_behind else None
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
