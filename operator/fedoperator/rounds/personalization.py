"""After the last round, every participant may fine-tune the global model for itself. The
fine-tuning begins when a model is published, evaluated, and certain to be the last. A failed
fine-tuning does not fail the training, and quorum.deadline limits the time of a fine-tuning."""

from fedoperator.api.round import FederatedRound, FineTuneStatus
from fedoperator.api.training import Training
from fedoperator.rounds import early_stopping, evaluation


def is_pending(training: Training, rnd: FederatedRound) -> bool:
    """Whether the fine-tuning after this round is due but not finished."""
    tuned = rnd.status.personalization
    return _is_due(training, rnd) and (not tuned or any(t.is_open for t in tuned))


def _is_due(training: Training, rnd: FederatedRound) -> bool:
    status = rnd.status
    return (
        training.spec.fine_tune is not None
        and status.phase == "Published"
        and not evaluation.is_pending(training, rnd.spec.round, status.evaluation)
        and early_stopping.is_last_round(training, rnd)
    )


def begin(training: Training, rnd: FederatedRound) -> FederatedRound:
    """Begin the fine-tuning if it is due, or drop an unfinished fine-tuning if an edit of the spec
    adds rounds."""
    spec, tuned = training.spec, rnd.status.personalization
    if not _is_due(training, rnd):
        unfinished = any(t.is_open for t in tuned)
        return rnd.with_status(personalization=[]) if unfinished else rnd
    if tuned or spec.suspend:
        return rnd
    names = sorted(p.name for p in spec.participants)
    return rnd.with_status(personalization=[FineTuneStatus(name=name) for name in names])
