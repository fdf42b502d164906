"""Remembers each evaluator's last score, which counts for it when it misses an evaluation.

`decide` sees only two rounds, so each round hands these scores on to the next.
"""

from fedoperator.api.round import FederatedRound
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.score_status import EarlierScores
from fedoperator.api.task_status import any_open
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.rounds.scores import scoring
from fedoperator.verdicts import better_round
from fedtrain.contract import Role


def carry(
    training: Training, previous: FederatedRound | None, rnd: FederatedRound
) -> FederatedRound:
    """Give `rnd` the last scores up to the previous round, in each metric that ranks models."""
    if previous is None or previous.spec.round == 0:  # a baseline must not change the training
        return rnd
    if any_open(previous.status.evaluation):  # or else each report would rewrite both rounds
        return rnd
    spec = training.spec
    criterion = spec.stopping or spec.ranking
    if criterion is None:
        criterion = better_round.choose_criterion(training, previous.status, rnd.status)
    if criterion is None:
        return rnd
    scores = _collect(spec, previous.status, criterion.metric)
    keep_scores = None
    if spec.keep.metric is not None and spec.keep.metric != criterion.metric:
        keep_scores = _collect(spec, previous.status, spec.keep.metric)
    return rnd.with_status(earlier_scores=scores, earlier_keep_scores=keep_scores)


def find_carried(status: RoundStatus, metric: str) -> EarlierScores:
    """The last scores of the evaluators that have not reported `metric` in this round."""
    for stored in (status.earlier_scores, status.earlier_keep_scores):
        if stored is not None and stored.metric == metric:
            return stored.drop_reported(status.evaluation)
    return EarlierScores(metric=metric)


def _collect(spec: TrainingSpec, status: RoundStatus, metric: str) -> EarlierScores:
    """Each evaluator's last score after this round."""
    carried = find_carried(status, metric)
    values = dict(carried.values)
    samples = dict(carried.samples)
    for task in scoring.list_reported(status, Role.EVALUATE):
        if metric in task.metrics:
            values[task.name] = task.metrics[metric]
            samples[task.name] = task.samples or 0
    return carried.replace(values=values, samples=samples).select(spec.evaluator_names)
