"""Abandons a sealed round whose sum can never be opened.

A key holder opens only one set of updates in a round, because the difference of two sums could show
a single update. If the key holders refuse the round's set, retrying cannot help. The round then
ends without a model, and the next round starts from the same global model. An abandoned round
counts towards spec.rounds, because learning-rate schedules and privacy budgets end there.

Nobody can verify a refusal, and the next round may be refused as well. So after SetChanged, and
after any refusal that has cost privacy budget, the training waits for the user's decision.
"""

from fedoperator.api.round import Rounds
from fedoperator.api.round_status import Abandonment, RoundStatus
from fedoperator.api.status import MAX_ABANDONED
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training
from fedoperator.rounds.observed import Problem

REASON = "RoundAbandoned"
"""The reason of the event, and of the tasks that an abandoned round drops."""

MAX_CONSECUTIVE = 5
"""A training fails after this many abandoned rounds in a row, because each one costs compute and
privacy budget. It is above the default of quarantine.after, so that a quarantine can help first."""


def abandon(status: RoundStatus, cause: Problem) -> RoundStatus:
    """End a round without a model. Its participants keep the epsilon that they have reported."""

    def drop(task: TaskStatus) -> TaskStatus:
        return task.with_state("Dropped", REASON, f"the round was abandoned ({cause.reason})")

    return status.replace(
        phase="Abandoned",
        abandoned=Abandonment(reason=cause.reason, message=cause.message),
        participants=[
            drop(p) if p.state == "Reported" or p.is_open else p for p in status.participants
        ],
        openings=[drop(task) if task.is_open else task for task in status.openings],
        accepted=f"0/{len(status.participants)}",
        not_before=None,
    )


def list_rounds(training: Training, rounds: Rounds) -> list[int]:
    """The numbers of all abandoned rounds of the training, in order."""
    earlier = set(training.status.abandoned_rounds or ()) - rounds.keys()
    recent = {number for number, rnd in rounds.items() if rnd.status.abandoned is not None}
    return sorted(earlier | recent)[-MAX_ABANDONED:]


def find_failure(training: Training, rounds: Rounds) -> Problem | None:
    """Why the training must fail after its newest round was abandoned, or None if it need not."""
    number = max(rounds)
    cause = rounds[number].status.abandoned
    if cause is None:
        return None
    numbers = list_rounds(training, rounds)
    newest = max(set(range(number - len(numbers), number)).difference(numbers))
    if number - newest >= MAX_CONSECUTIVE:
        reason, what = "RoundsAbandoned", f"rounds {newest + 1} to {number} were abandoned"
    elif len(numbers) >= MAX_ABANDONED:
        reason, what = "RoundsAbandoned", f"{len(numbers)} rounds were abandoned"
    elif number >= training.spec.rounds:
        reason, what = "LastRoundAbandoned", f"the last round, {number}, was abandoned"
    else:
        return None
    remedy = "no round was published, so start a new training"
    if newest:
        remedy = f"use the model of round {newest}, or start a new training from it"
    return Problem(reason=reason, message=f"{what} ({cause.reason}: {cause.message}); {remedy}")


def find_blocker(training: Training, rounds: Rounds) -> Problem | None:
    """Why no round may follow the newest one until the user allows it, or None."""
    spec, number = training.spec, max(rounds)
    cause = rounds[number].status.abandoned
    if cause is None or number <= (spec.allow_abandoned_until or 0):
        return None
    if cause.reason != "SetChanged" and spec.budget is None:
        return None
    cost = "a round" if spec.budget is None else "a round and its privacy budget"
    message = (
        f"round {number} was abandoned: {cause.message}; each further refusal costs {cost}, so "
        f"find the cause with that key holder, then set spec.allowAbandonedUntil to {number} to "
        "continue (after a restore, to the last round that was opened before it)"
    )
    return Problem(reason=cause.reason, message=message)
