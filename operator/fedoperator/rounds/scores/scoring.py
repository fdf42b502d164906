"""Decides when the participants' counts are added up, so that scores cover all their records.

Once an evaluation, a fine-tuning or the baseline Alone is over and everyone who reported has sent
counts, a task of the aggregator computes the scores. If it fails, the totals are means.
"""

from collections.abc import Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.task_status import ScoringStatus, TaskStatus, any_open
from fedoperator.api.training import Training
from fedoperator.common.formatting import join_first
from fedtrain.contract import COUNTED_METRICS, Role

_ROLES = (Role.EVALUATE, Role.PERSONALIZE, Role.ALONE)


def list_reported(status: RoundStatus, role: Role) -> list[TaskStatus]:
    """The tasks of a role whose results make up its totals."""
    return [task for task in _list_tasks(status, role) if task.state == "Reported"]


def is_pending(status: RoundStatus, roles: Sequence[Role] = _ROLES) -> bool:
    """Whether counts are complete, but have not been added up yet."""
    tasks = (_find(status, role) for role in roles if _has_counts(status, role))
    return any(task is None or task.is_open for task in tasks)


def begin(training: Training, rnd: FederatedRound, orphan: TaskStatus | None) -> FederatedRound:
    """Add a task for counts that are complete, unless another such task is open. `orphan` is the
    last attempt that has a Job, which may belong to a deleted round."""
    status = rnd.status
    role = next((r for r in _ROLES if is_pending(status, [r])), None)
    if role is None or training.spec.suspend or any_open(status.scoring):
        return rnd
    # A round's tasks differ only in their attempts, which therefore count on from task to task.
    earlier = [*status.scoring, orphan]
    attempt = 1 + max((task.attempt for task in earlier if task is not None), default=0)
    task = ScoringStatus(of=str(role), attempt=attempt)
    return rnd.with_status(scoring=[*status.scoring, task])


def give_up(status: RoundStatus) -> RoundStatus:
    """Settle for means wherever the training has ended before a task could add up the counts."""
    left = [role for role in _ROLES if _has_counts(status, role) and not _find(status, role)]
    last = max((task.attempt for task in status.scoring), default=0)
    dropped = [
        ScoringStatus(of=str(role), state="Dropped", attempt=attempt)
        for attempt, role in enumerate(left, last + 1)
    ]
    return status.replace(scoring=[*status.scoring, *dropped])


def find_scores(status: RoundStatus, role: Role, *, before: bool = False) -> dict[str, float]:
    """The scores over all records of a role's tasks, or nothing if their totals are means."""
    task = _find(status, role)
    scores = {} if task is None else task.before if before else task.metrics
    return {name: value for name, value in scores.items() if name in COUNTED_METRICS}


def explain_means(status: RoundStatus) -> list[str]:
    """Why totals are means although some participants have sent counts."""
    causes = [task.message or task.reason for task in status.scoring if task.state == "Failed"]
    for role in _ROLES:
        reported = list_reported(status, role)
        lacking = [task.name for task in reported if not task.counts]
        if 0 < len(lacking) < len(reported) and not any_open(_list_tasks(status, role)):
            remedy = "check the script, and at a site the agent's version and the consent"
            causes.append(f"no counts came from {join_first(lacking, 3)}; {remedy}")
    return list(dict.fromkeys(causes))


def _list_tasks(status: RoundStatus, role: Role) -> Sequence[TaskStatus]:
    if role is Role.PERSONALIZE:
        return status.personalization
    return status.alone if role is Role.ALONE else status.evaluation


def _has_counts(status: RoundStatus, role: Role) -> bool:
    reported = list_reported(status, role)
    is_over = bool(reported) and not any_open(_list_tasks(status, role))
    return is_over and all(task.counts for task in reported)


def _find(status: RoundStatus, role: Role) -> ScoringStatus | None:
    return next((task for task in status.scoring if task.of == role), None)
