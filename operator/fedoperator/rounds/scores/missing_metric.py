"""Holds back a training whose evaluations lack the metric by which it should stop or keep models.

The cure is an edit of the spec or of the script. Only a new evaluation can show whether a script is
cured, so after any edit, and after `fedtrain run` has started again, the training goes on until
its next evaluation.
"""

import difflib
from collections.abc import Iterator

from fedoperator.api.round import FederatedRound, Rounds
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import Problem
from fedoperator.rounds.scores import early_stopping, evaluation

REASON = "MetricMissing"
KEEP_FIELD = "spec.keep.metric"


def list_missing(spec: TrainingSpec, status: RoundStatus) -> Iterator[tuple[str, str]]:
    """Each field that names a metric which nobody has reported in a round, and that metric."""
    for field, metric in spec.named_metrics.items():
        if not _is_reported(metric, status):
            yield field, metric


def describe(field: str, metric: str, rnd: FederatedRound) -> str:
    near = difflib.get_close_matches(metric, rnd.status.metrics, n=1)
    remedy = f"did you mean {near[0]}?" if near else "have evaluate() return it"
    measured = ", ".join(sorted(rnd.status.metrics)) or "none"
    text = f"{field}: {metric} was not measured in round {rnd.spec.round} (got: {measured})"
    return f"{text}; {remedy}"[:900]


def find_problem(context: Context, rounds: Rounds) -> Problem | None:
    """Why no further round may begin, if a metric that matters has never been reported."""
    spec, status = context.spec, context.training.status
    ranked = {one.metric for one in (status.best, *status.kept) if one is not None}
    for rnd in rounds.values():
        if not _is_conclusive(context, rnd):
            continue
        for field, metric in list_missing(spec, rnd.status):
            # Without a ranking, keep.metric only chooses the score that views show first.
            matters = field != KEEP_FIELD or spec.kept_best
            is_known = any(_is_reported(metric, other.status) for other in rounds.values())
            if matters and not is_known and metric not in ranked:
                message = f"no round begins until you fix {describe(field, metric, rnd)}"
                return Problem(reason=REASON, message=message)
    return None


def find_blocker(context: Context, rounds: Rounds) -> Problem | None:
    """`find_problem`, once the work that has begun is done and another round would follow."""
    training, current = context.training, rounds[max(rounds)]
    if not current.status.is_over or current.spec.round < training.status.round:
        return None
    if early_stopping.is_last_round(training, current):
        return None
    if evaluation.is_any_pending(training, rounds):
        return None
    return find_problem(context, rounds)


def _is_conclusive(context: Context, rnd: FederatedRound) -> bool:
    """Whether every evaluator has sent scores of a trained model, with today's spec and script."""
    status = rnd.status
    if rnd.spec.round == 0 or status.published_at is None or not evaluation.is_over(status):
        return False
    if rnd.spec.generation != context.training.generation:
        return False
    if context.restarted_at is not None and status.published_at < context.restarted_at:
        return False
    return all(task.state == "Reported" and task.metrics for task in status.evaluation)


def _is_reported(metric: str, status: RoundStatus) -> bool:
    is_spoiled = any(metric in (task.not_finite or ()) for task in status.evaluation)
    return metric in status.metrics or is_spoiled
