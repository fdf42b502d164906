"""Decides when participants train alone, for the baseline Alone.

They begin once the last global model is evaluated and fine-tuned, because only then is the number
of rounds known. Each task gets new pods, so nothing that a resident script remembers can reach the
baseline. A task that fails does not fail the training; `scores.baselines` reports it.
"""

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus, any_open
from fedoperator.api.training import Training
from fedoperator.rounds.scores import personalization

_LOST = "InitialModelLost", "the status no longer names the initial model, which may be deleted"


def is_pending(training: Training, rnd: FederatedRound, *, is_spent: bool = False) -> bool:
    """Whether the participants have yet to finish training alone after this round. For
    `is_spent`, see `personalization.has_final_model`."""
    tasks = rnd.status.alone
    return _is_due(training, rnd, is_spent) and (not tasks or any_open(tasks))


def _is_due(training: Training, rnd: FederatedRound, is_spent: bool) -> bool:
    return (
        "Alone" in training.spec.baselines
        and personalization.has_final_model(training, rnd, is_spent=is_spent)
        and not personalization.is_pending(training, rnd, is_spent=is_spent)
    )


def begin(training: Training, rnd: FederatedRound, *, is_spent: bool = False) -> FederatedRound:
    """Add the tasks when due, or drop open ones if an edit means that they no longer are."""
    tasks = rnd.status.alone
    if not _is_due(training, rnd, is_spent):
        return rnd.with_status(alone=[]) if any_open(tasks) else rnd
    if not tasks and not training.spec.suspend:
        tasks = [TaskStatus(name=name) for name in training.spec.evaluator_names]
    if find_initial_model(training) is None:
        tasks = [task.with_state("Failed", *_LOST) if task.is_open else task for task in tasks]
    return rnd.with_status(alone=tasks)


def find_initial_model(training: Training) -> GlobalModel | None:
    """The model from which participants train alone, or None unless it is kept."""
    baselines = training.status.baselines
    return None if baselines is None else baselines.initial_model
