"""Decides how long a round waits for a task at a site that has not started.

Such a task has no deadline until the quorum has reported. So that it cannot hold up a round that
others could finish, the round stops counting on it one deadline after its invitation. If a missing
result fails the training, an absent site is eventually late, but one that awaits consent never is.
"""

from datetime import datetime, timedelta

from fedoperator.api import reasons
from fedoperator.api.reasons import Trait
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.observed import (
    DOWNLOADING,
    UPLOADING,
)
from fedtrain.contract import Role

AWAITS_CONSENT = reasons.select(Trait.AWAITS_CONSENT)
"""Reasons of a task that the site does not run until the data owner agrees."""

ON_ITS_WAY = (DOWNLOADING, UPLOADING, "Queued")
"""Reasons of a task that gets on without anybody's help."""

_ABSENT = reasons.select(Trait.ABSENT)


def can_fail_training(spec: TrainingSpec, role: Role, status: RoundStatus) -> bool:
    """Whether the training may fail if the round loses one of its tasks of this role."""
    if role is Role.TRAIN:
        reported = sum(task.state == "Reported" for task in status.participants)
        return spec.quorum.on_miss == "Fail" and reported < spec.quorum.minimum
    is_result = role is Role.EVALUATE and spec.only_evaluates
    return is_result and not any(task.state == "Reported" for task in status.evaluation)


def track(task: TaskStatus, now: datetime, patience: timedelta | None) -> TaskStatus:
    """Keep in `not_before` when the round gives up on a site that stays absent for `patience`.

    The time counts from when the absence was noticed, because the task may have waited for consent
    much longer. Without `patience`, the round does not give up.
    """
    until = None
    if patience is not None and task.state == "Invited" and task.reason in _ABSENT:
        until = min(task.not_before or now + patience, now + patience)
    return task if until == task.not_before else task.replace(not_before=until)
