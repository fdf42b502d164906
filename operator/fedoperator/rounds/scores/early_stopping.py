"""Applies spec.stop and spec.keep.best: ends a training early, and finds its best models."""

from fedoperator.api.evaluation import Stop
from fedoperator.api.round import FederatedRound, Rounds
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.status import BestModel, Result
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.rounds.scores import evaluation, scoring
from fedoperator.verdicts import direction


def is_last_round(training: Training, current: FederatedRound) -> bool:
    """Whether a published round is the last round of the training."""
    number, criterion = current.spec.round, training.spec.stopping
    # A round is not the last one if the next round had begun before the user lowered spec.rounds.
    if number < training.status.round:
        return False
    if number >= training.spec.rounds:
        return True
    if criterion is None or number == 0:
        return False
    _, since_best = track_best(training, {number: current})
    return should_stop(training.spec, since_best, metric_value(criterion, current.status))


def metric_value(criterion: Stop, status: RoundStatus) -> float | None:
    """The value by which `criterion` ranks a round's model, or None if nobody measured it."""
    if criterion.of == "Mean":
        return status.metrics.get(criterion.metric)
    return direction.find_end(status.spread.get(criterion.metric), criterion)


def _rank(model: BestModel) -> tuple[bool, float]:
    """A key that sorts better models first. A mean cannot be compared with a score over all
    records, so a round that lacks counts never displaces one that has them."""
    return not model.from_counts, -model.value if model.mode == "Max" else model.value


def track_best(training: Training, rounds: Rounds) -> tuple[BestModel | None, int]:
    """The best model for `spec.stop`, and the number of evaluations since the best one. `spec.stop`
    counts evaluations instead of rounds, because not every round has an evaluation."""
    criterion, status = training.spec.stopping, training.status
    found, count = status.best, status.since_best
    for number, rnd in _list_trained(rounds):
        measured = None if criterion is None else metric_value(criterion, rnd.status)
        if criterion is None or measured is None:
            continue
        new = _as_best(criterion, number, measured, rnd.status)
        if found is None or not _is_comparable(criterion, found) or _rank(new) < _rank(found):
            found, count = new, 0
        elif number > (status.evaluated_round or 0):  # count each evaluation once
            count += new.from_counts == found.from_counts
    return found, count


def rank_best(training: Training, rounds: Rounds) -> list[BestModel]:
    """The models that `spec.keep.best` keeps, the best first; of equal models the earlier first."""
    criterion, count = training.spec.ranking, training.spec.kept_best
    if criterion is None or not count:
        return []
    ranked = {b.round: b for b in training.status.kept if _is_comparable(criterion, b)}
    for number, rnd in _list_trained(rounds):
        measured = metric_value(criterion, rnd.status)
        if measured is not None:
            ranked[number] = _as_best(criterion, number, measured, rnd.status)
    return sorted(ranked.values(), key=lambda b: (_rank(b), b.round))[:count]


def record_result(training: Training, rounds: Rounds) -> Result | None:
    """The new status.result. It copies the best round's scores, since spec.history deletes them."""
    ranked = rank_best(training, rounds) if training.spec.delivers_best else []
    if not ranked:
        return None
    best, known = ranked[0], training.status.result
    status = rounds[best.round].status if best.round in rounds else RoundStatus()
    if not status.metrics and known is not None and known.round == best.round:
        return known  # its round is no longer read, or was deleted and recreated
    assert best.model is not None, "only published models are evaluated"
    return Result(
        round=best.round,
        model=best.model,
        metrics=status.metrics,
        from_counts=status.from_counts,
        label_scores=scoring.find_label_scores(status),
        spread=status.spread,
        missing_evaluators=evaluation.name_missing(status.evaluation),
    )


def _list_trained(rounds: Rounds) -> list[tuple[int, FederatedRound]]:
    """The rounds in order, without round 0: the baseline Initial must not change the training."""
    return [(number, rnd) for number, rnd in sorted(rounds.items()) if number > 0]


def _is_comparable(stop: Stop, best: BestModel) -> bool:
    return (best.metric, best.mode, best.of) == (stop.metric, stop.mode, stop.of)


def _as_best(stop: Stop, number: int, value: float, status: RoundStatus) -> BestModel:
    of_stop = {"metric": stop.metric, "mode": stop.mode, "of": stop.of}
    is_counted = stop.of == "Mean" and stop.metric in status.from_counts
    model = status.global_model
    return BestModel(round=number, value=value, from_counts=is_counted, model=model, **of_stop)


def should_stop(spec: TrainingSpec, since_best: int, value: float | None) -> bool:
    """Whether the metric of an evaluated round ends the training."""
    stop = spec.stopping
    if stop is None or value is None:
        return False
    if stop.target is not None:
        reached = value >= stop.target if stop.mode == "Max" else value <= stop.target
        if reached:
            return True
    return stop.patience is not None and since_best >= stop.patience
