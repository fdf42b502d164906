"""Decides whether a model has reached stop.target, also when evaluators are missing."""

from fedoperator.api.evaluation import Stop
from fedoperator.api.round import FederatedRound, Rounds
from fedoperator.api.score_status import NOT_FINITE, EarlierScores
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.formatting import join_first
from fedoperator.rounds.scores import ranking, scoring
from fedoperator.verdicts import coverage, direction, means
from fedtrain.contract import Role

UNCONFIRMED = "TargetUnconfirmed"


def is_reached(stop: Stop, value: float | None) -> bool:
    if stop.target is None or value is None:
        return False
    return value >= stop.target if stop.mode == "Max" else value <= stop.target


def is_met(spec: TrainingSpec, rnd: FederatedRound) -> bool:
    """Whether a round has reached the target, and no missing evaluator casts doubt on that."""
    return _find_objections(spec, rnd) == {}


def describe_unconfirmed(training: Training, rounds: Rounds) -> str | None:
    """The new status.unconfirmedTarget, which stays until the next evaluation."""
    stop, ready = training.spec.stop, ranking.list_ready(rounds)
    if stop is None or stop.target is None:
        return None
    if not ready:
        return training.status.unconfirmed_target
    objections = _find_objections(training.spec, rounds[ready[-1]])
    if not objections:
        return None
    names = join_first([f"{name} ({why[:80]})" for name, why in objections.items()], 3)
    return f"round {ready[-1]} does not meet stop.target without a score from {names}"


def _find_objections(spec: TrainingSpec, rnd: FederatedRound) -> dict[str, str] | None:
    """The missing evaluators that prevent the target, each with its reason. None if the others
    have not reached it anyway."""
    stop, status = spec.stopping, rnd.status
    value = None if stop is None else direction.find_value(stop, status.metrics, status.spread)
    if stop is None or value is None or not is_reached(stop, value):
        return None
    gaps = {task.name: coverage.explain_gap(task, stop.metric) for task in status.evaluation}
    reasons = {name: gaps.get(name, coverage.NOT_ASKED) for name in spec.evaluator_names}
    missing = {name: reason for name, reason in reasons.items() if reason}
    if stop.of == "Best" or not missing:
        return {}
    if stop.of == "Worst":
        return missing
    earlier = _read_earlier(rnd, stop.metric)
    unknown = {
        name: reason
        for name, reason in missing.items()
        if reason == NOT_FINITE or name not in earlier.values
    }
    if unknown:
        return unknown
    # The total stands for all who are present, because it may come from counts.
    present = [task for task in status.evaluation if not gaps[task.name]]
    values = {task.name: value for task in present}
    samples = {task.name: task.samples for task in present}
    for name in missing:
        values[name], samples[name] = earlier.values[name], earlier.samples[name]
    if is_reached(stop, means.average(stop.metric, values, means.weigh(spec, samples))):
        return {}
    return {name: why for name, why in missing.items() if not is_reached(stop, values[name])}


def carry_scores(
    spec: TrainingSpec, previous: FederatedRound | None, rnd: FederatedRound
) -> FederatedRound:
    """Hand each evaluator's last score on to `rnd`, because `decide` sees only two rounds."""
    stop = spec.stop
    if stop is None or stop.target is None or stop.of != "Mean":
        return rnd
    if previous is None or previous.spec.round == 0:  # a baseline must not change the training
        return rnd
    earlier = _read_earlier(previous, stop.metric)
    values, samples = dict(earlier.values), dict(earlier.samples)
    for task in scoring.list_reported(previous.status, Role.EVALUATE):
        if stop.metric in task.metrics:
            values[task.name], samples[task.name] = task.metrics[stop.metric], task.samples or 0
        elif stop.metric in (task.not_finite or ()):
            values.pop(task.name, None)
    names = [name for name in spec.evaluator_names if name in values]
    carried = earlier.replace(
        values={name: values[name] for name in names},
        samples={name: samples[name] for name in names},
    )
    return rnd.with_status(earlier_scores=carried)


def _read_earlier(rnd: FederatedRound, metric: str) -> EarlierScores:
    stored = rnd.status.earlier_scores
    return stored if stored and stored.metric == metric else EarlierScores(metric=metric)
