"""Applies spec.stop: ends a training that has reached its target or used up its patience."""

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.rounds.scores import ranking, target


def is_last_round(training: Training, current: FederatedRound) -> bool:
    """Whether a published round is the last round of the training."""
    number, stop = current.spec.round, training.spec.stopping
    # A round is not the last one if the next round had begun before the user lowered spec.rounds.
    if number < training.status.round:
        return False
    if number >= training.spec.rounds:
        return True
    if stop is None or number == 0 or ranking.find_candidate(training.spec, stop, current) is None:
        return False
    if target.is_met(training.spec, current):
        return True
    _, since_best = ranking.track_best(training, {number: current})
    return stop.patience is not None and since_best >= stop.patience
