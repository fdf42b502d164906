"""Lets every participant fine-tune the last global model for itself.

This begins once a model is published, evaluated and certain to be the last. quorum.deadline
applies, but a failed fine-tuning does not fail the training.
"""

from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import FineTuneStatus, any_open
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.rounds.scores import early_stopping, evaluation
from fedtrain.contract import Role


def needs_own_pods(spec: TrainingSpec, role: Role) -> bool:
    """Whether a task fine-tunes without noise, so that its pods must take no other task."""
    return role is Role.PERSONALIZE and spec.budget is not None


def has_final_model(training: Training, rnd: FederatedRound, *, is_spent: bool) -> bool:
    """Whether a round's model is published, evaluated and the last.

    is_spent: whether the next round was given up, because the privacy budget has run out.
    """
    number, status = rnd.spec.round, rnd.status
    return (
        status.phase == "Published"
        and not evaluation.is_pending(training, number, status, is_result=is_spent)
        and (number > 0 if is_spent else early_stopping.is_last_round(training, rnd))
    )


def is_pending(training: Training, rnd: FederatedRound, *, is_spent: bool = False) -> bool:
    """Whether the fine-tuning after this round is due but not finished."""
    tuned = rnd.status.personalization
    return _is_due(training, rnd, is_spent) and (not tuned or any_open(tuned))


def _is_due(training: Training, rnd: FederatedRound, is_spent: bool) -> bool:
    return training.spec.fine_tune is not None and has_final_model(training, rnd, is_spent=is_spent)


def begin(training: Training, rnd: FederatedRound, *, is_spent: bool = False) -> FederatedRound:
    """Add the tasks when they are due, or drop unfinished ones if an edit adds rounds."""
    spec, tuned = training.spec, rnd.status.personalization
    if not _is_due(training, rnd, is_spent):
        unfinished = any_open(tuned)
        return rnd.with_status(personalization=[]) if unfinished else rnd
    if tuned or spec.suspend:
        return rnd
    names = sorted(p.name for p in spec.participants)
    return rnd.with_status(personalization=[FineTuneStatus(name=name) for name in names])
