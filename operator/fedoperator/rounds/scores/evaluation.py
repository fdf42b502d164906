"""Decides which global models are evaluated, and by which participants."""

from collections.abc import Sequence

from fedoperator.api.round import FederatedRound, Rounds
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.task_status import TaskStatus, any_open
from fedoperator.api.training import Training
from fedoperator.rounds.scores import scoring
from fedtrain.contract import Role


def is_due(training: Training, round_number: int, *, is_result: bool = False) -> bool:
    """Whether a round's model is evaluated: every `evaluation.every` rounds, and after the last.

    The initial model is evaluated only as a baseline, or with `rounds: 0`. `is_result` forces an
    evaluation of a model that is or may be the training's result, because the next round was given
    up or abandoned.
    """
    spec = training.spec
    if spec.only_evaluates:
        return True
    if spec.evaluation is None:
        return False
    if round_number == 0:
        return "Initial" in spec.baselines
    # The user may have lowered spec.rounds below the round that has already begun.
    last = max(spec.rounds, training.status.round)
    return is_result or round_number % spec.evaluation.every == 0 or round_number >= last


def is_pending(
    training: Training, round_number: int, status: RoundStatus, *, is_result: bool = False
) -> bool:
    """Whether the evaluation of a round's global model is due but not finished, or any of the
    round's counts have yet to be added up."""
    tasks = status.evaluation
    if any_open(tasks) or scoring.is_pending(status):
        return True
    return _has_no_evaluator(tasks) and is_due(training, round_number, is_result=is_result)


def is_any_pending(training: Training, rounds: Rounds, *, is_result: bool = False) -> bool:
    return any(
        is_pending(training, number, rnd.status, is_result=is_result)
        for number, rnd in rounds.items()
        if rnd.status.phase == "Published"
    )


def begin(training: Training, rnd: FederatedRound, *, is_result: bool = False) -> FederatedRound:
    """Add a task for each evaluator to a published round, if its evaluation is due."""
    due = is_due(training, rnd.spec.round, is_result=is_result)
    due = due and _has_no_evaluator(rnd.status.evaluation)
    if not due or training.spec.suspend:
        return rnd
    return rnd.with_status(evaluation=[TaskStatus(name=n) for n in training.spec.evaluator_names])


def is_over(status: RoundStatus) -> bool:
    """Whether a round has had an evaluation, and its totals are final."""
    is_adding = scoring.is_pending(status, [Role.EVALUATE])
    return bool(status.evaluation) and not any_open(status.evaluation) and not is_adding


def _has_no_evaluator(tasks: Sequence[TaskStatus]) -> bool:
    """Whether the round has no evaluators, except evaluators that were removed from the spec."""
    return all(task.state == "Dropped" for task in tasks)
