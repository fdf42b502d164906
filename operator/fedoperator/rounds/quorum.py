"""Decides when a round closes (stops waiting for updates), and when too few participants can still
report."""

import enum
from collections.abc import Sequence

from fedoperator.api.round import TaskStatus
from fedoperator.api.training import Participant, Quorum


class QuorumState(enum.Enum):
    OPEN = "some may still report"
    CLOSED = "all are settled and enough have reported"
    MISSED = "too few can still report"


def check(participants: Sequence[TaskStatus], quorum: Quorum) -> QuorumState:
    """A round is MISSED once too few participants have reported or can still report. A round is
    CLOSED once enough participants have reported and no task is unfinished."""
    reported = sum(p.state == "Reported" for p in participants)
    still_open = sum(p.is_open for p in participants)
    if reported + still_open < quorum.minimum:
        return QuorumState.MISSED
    return QuorumState.OPEN if still_open else QuorumState.CLOSED


TRAINING_OVER = "TrainingOver"  # the reason of tasks that were unfinished when the training ended


def ends_training(participants: Sequence[TaskStatus], quorum: Quorum) -> bool:
    """Whether the training fails because too few participants can report, as spec.quorum.onMiss
    says. If an edit of the spec left too few participants in the round, the round invites others
    instead."""
    # Count tasks that were dropped because the training ended: the training's last status may not
    # have been written yet.
    left = sum(p.state != "Dropped" or p.reason == TRAINING_OVER for p in participants)
    return quorum.on_miss == "Fail" and left >= quorum.minimum


def find_fatal_failure(
    invited: Sequence[TaskStatus], participants: Sequence[Participant]
) -> TaskStatus | None:
    """The task of a participant whose script uses fedtrain wrongly, if the scripts of all
    participants do; otherwise None."""
    broken = {p.name: p for p in invited if p.state == "Failed" and p.failure == "Contract"}
    if not all(participant.name in broken for participant in participants):
        return None
    return next(iter(broken.values()), None)
