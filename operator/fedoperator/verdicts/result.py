"""Names the model that a training delivers, and says whether another round's was better."""

from dataclasses import dataclass

from fedoperator.api.status import BestModel, Result
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.verdicts import direction, main_metric

NOTHING_RANKED = "NothingRanked"


def find_result(training: Training) -> Result | None:
    """The training's result so far with that model's own scores, or None before round 0 ends.

    It is the last model, unless spec.result is Best and a model has been ranked.
    """
    status, model = training.status, training.status.global_model
    if status.result is not None or model is None:
        return status.result
    if status.evaluated_round != model.round:
        return Result(round=model.round, model=model)
    return Result(
        round=model.round,
        model=model,
        metrics=status.metrics,
        from_counts=status.from_counts,
        label_scores=status.label_scores,
        spread=status.spread,
    )


def focus_on_result(training: Training) -> Training:
    """A copy for display, which has status.result in place of the last model and its scores."""
    status, result = training.status, training.status.result
    if result is None:
        return training
    is_compared = status.baselines is not None and status.baselines.round == result.round
    focused = status.replace(
        global_model=result.model,
        evaluated_round=result.round,
        metrics=result.metrics,
        from_counts=result.from_counts,
        label_scores=result.label_scores,
        spread=result.spread,
        baselines=status.baselines if is_compared else None,
    )
    return training.replace(status=focused)


def describe_unranked(training: Training) -> str:
    """The warning for a training that has found no best model to deliver; otherwise ""."""
    is_unranked = training.spec.delivers_best and training.status.result is None
    return describe_fallback(training.spec) if is_unranked else ""


def describe_fallback(spec: TrainingSpec) -> str:
    metric = spec.ranking.metric if spec.ranking else "a metric"
    return f"spec.result is Best, but no round has a score for {metric}, so the last model is used"


def find_best(training: Training) -> BestModel | None:
    """The best model by keep.best or else by spec.stop, or None if neither has ranked any."""
    for best in training.status.kept[:1]:
        if (best.mode == "Min") == training.spec.less_is_better(best.metric):
            return best
    return direction.find_best(training)


def list_protected(training: Training) -> list[BestModel]:
    """The ranked models that stay on the exchange volume, however old they are."""
    kept, best = training.status.kept, training.status.best
    if best is None or not training.spec.has_patience or best.round in (b.round for b in kept):
        return kept
    return [*kept, best]


@dataclass(frozen=True, slots=True, kw_only=True)
class BetterRound:
    """A round whose model has a better `value` of `metric` than the result's, `result_value`.

    `is_kept` says whether the spec keeps that model. Before version 0.7.0, stop.patience did not.
    """

    round: int
    metric: str
    value: float
    result_value: float
    is_kept: bool

    def describe(self) -> str:
        scores = f"{self.metric} {self.value:.4g} instead of {self.result_value:.4g}"
        return f"round {self.round} was better ({scores})"


def find_better(training: Training) -> BetterRound | None:
    """The best round, if the training delivers its last model and that one scores worse."""
    result, spec = find_result(training), training.spec
    if result is None or spec.delivers_best:
        return None
    best = find_best(training) or _find_best_evaluation(training, result)
    own = None if best is None else _find_comparable_value(result, best)
    if best is None or own is None:
        return None
    is_better = best.value < own if best.mode == "Min" else best.value > own
    if not is_better:
        return None
    is_kept = best.round > result.round - spec.keep.last or best in list_protected(training)
    return BetterRound(
        round=best.round, metric=best.metric, value=best.value, result_value=own, is_kept=is_kept
    )


def _find_comparable_value(result: Result, best: BestModel) -> float | None:
    if best.of != "Mean":
        return direction.find_end(result.spread.get(best.metric), best)
    is_same_basis = best.from_counts == (best.metric in result.from_counts)
    return result.metrics.get(best.metric) if is_same_basis else None


def _find_best_evaluation(training: Training, result: Result) -> BestModel | None:
    """The best of status.evaluations by the main metric, if its direction is known."""
    names = main_metric.rank([result.metrics], training.spec)
    criterion = main_metric.find_criterion(names[0], training.spec) if names else None
    if criterion is None:
        return None
    metric, past = criterion.metric, training.status.evaluations or ()
    values = {one.round: one.metrics[metric] for one in past if metric in one.metrics}
    if not values:
        return None
    choose = min if criterion.less_is_better else max
    number = choose(values, key=lambda number: values[number])
    return BestModel(
        metric=metric,
        mode="Min" if criterion.less_is_better else "Max",
        round=number,
        value=values[number],
        from_counts=metric in result.from_counts,
    )
