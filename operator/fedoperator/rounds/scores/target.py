"""Decides whether a model has reached stop.target, also when evaluators are missing."""

from fedoperator.api.evaluation import Stop
from fedoperator.api.round import FederatedRound, Rounds
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.formatting import join_first
from fedoperator.rounds.scores import last_scores, ranking
from fedoperator.verdicts import coverage, direction, means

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
    earlier = last_scores.find_carried(status, stop.metric)
    unknown = {name: reason for name, reason in missing.items() if name not in earlier.values}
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
