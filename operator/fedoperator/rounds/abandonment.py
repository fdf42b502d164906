"""Abandons a sealed round whose sum can never be opened.

A key holder opens only one set of updates in a round, because the difference of two sums could show
a single update. If the key holders refuse the round's set, retrying cannot help. The round then
ends without a model, and the next round starts from the same global model. An abandoned round
counts towards spec.rounds, because learning-rate schedules and privacy budgets end there.
"""

from collections.abc import Mapping

from fedoperator.api.round import Abandonment, Assignment, Record, RoundStatus
from fedoperator.api.status import MOST_ABANDONED
from fedoperator.api.training import Training
from fedoperator.rounds.observed import Trouble

REASON = "RoundAbandoned"
"""The reason of the event, and of the tasks that an abandoned round drops."""

MOST_IN_A_ROW = 5
"""A training fails after this many abandoned rounds in a row, because each one costs compute and
privacy budget. It is above the default of quarantine.after, so that a quarantine can help first."""


def abandon(status: RoundStatus, cause: Trouble) -> RoundStatus:
    """End a round without a model. Its participants keep the epsilon that they have reported."""
    dropped = REASON, f"the round was abandoned ({cause.reason})"

    def is_pending(task: Assignment) -> bool:
        return task.is_open or task.state == "Reported"

    update = {
        "phase": "Abandoned",
        "abandoned": Abandonment(reason=cause.reason, message=cause.message),
        "participants": [
            p.becomes("Dropped", *dropped) if is_pending(p) else p for p in status.participants
        ],
        "openings": [t.becomes("Dropped", *dropped) if t.is_open else t for t in status.openings],
        "accepted": f"0/{len(status.participants)}",
        "opening_since": None,
        "not_before": None,
    }
    return status.model_copy(update=update)


def list_rounds(training: Training, rounds: Mapping[int, Record]) -> list[int]:
    """The numbers of all abandoned rounds of the training, in order."""
    earlier = set(training.status.abandoned_rounds or ()) - rounds.keys()
    recent = {number for number, record in rounds.items() if record.status.abandoned is not None}
    return sorted(earlier | recent)[-MOST_ABANDONED:]


def find_failure(training: Training, rounds: Mapping[int, Record]) -> Trouble | None:
    """Why the training fails instead of continuing after its newest round was abandoned; None if it
    continues, or if that round was not abandoned."""
    number = max(rounds)
    cause = rounds[number].status.abandoned
    if cause is None:
        return None
    numbers = list_rounds(training, rounds)
    newest = max(set(range(number - len(numbers), number)).difference(numbers))
    if number - newest >= MOST_IN_A_ROW:
        reason, what = "RoundsAbandoned", f"rounds {newest + 1} to {number} were abandoned"
    elif len(numbers) >= MOST_ABANDONED:
        reason, what = "RoundsAbandoned", f"{len(numbers)} rounds were abandoned"
    elif number >= training.spec.rounds:
        reason, what = "LastRoundAbandoned", f"the last round, {number}, was abandoned"
    else:
        return None
    remedy = "no round was published, so start a new training"
    if newest:
        remedy = f"use the model of round {newest}, or start a new training from it"
    return Trouble(reason=reason, message=f"{what} ({cause.reason}: {cause.message}); {remedy}")
