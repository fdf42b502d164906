"""Says who is missing from a round, and why. Every count and every list of them comes from here."""

from collections.abc import Iterable
from dataclasses import dataclass

from fedoperator.api import reasons
from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import TrainingSpec
from fedtrain.contract import BUDGET_SPENT, Role

_EXPLANATIONS = {
    "ConsentMissing": "its owner had not answered",
    "ConsentRefused": "its owner refused",
    "ConsentWithdrawn": "its owner withdrew consent",
    "SiteAway": "its site was not connected",
    "SiteNotReady": "its site was not ready",
    "Late": "it missed the deadline",
    "Replaced": "it could not start",
    BUDGET_SPENT: "too little privacy budget was left",
    "Quarantined": "it was excluded after repeated failures",
    "ScriptFailed": "its script failed",
    "NotFinite": "its numbers became NaN or infinite",
    "OOMKilled": "it exceeded its memory limit",
    "OutOfMemory": "it ran out of memory",
    "SchemaMismatch": "its model has a different shape",
    "LabelsMismatch": "its labels differ from the others'",
}
_TASKS = {
    Role.INIT: "initial model",
    Role.OPEN: "opening",
    Role.EVALUATE: "evaluation",
    Role.PERSONALIZE: "fine-tuning",
    Role.ALONE: "training alone",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Absence:
    """A participant whose update a round lacks, or another task that has not gone smoothly.

    Attributes:
        kind: One of declined, failed, late, rejected, dropped and quarantined; or waiting for an
            open task, and retried for one that has succeeded after a failure.
        attempts: How many have ended without a result, for whatever reason.
    """

    round: int
    name: str
    kind: str
    reason: str
    message: str
    role: Role = Role.TRAIN
    attempts: int = 0

    @property
    def work(self) -> str:
        """Such as `evaluation`; empty for a round's training, and for fedtrain's own tasks."""
        return _TASKS.get(self.role, "")

    @property
    def task(self) -> str:
        """`west`, `evaluation by west` or `aggregate`."""
        if self.work and self.name:
            return f"{self.work} by {self.name}"
        return self.name or str(self.role)

    @property
    def is_trouble(self) -> bool:
        """Whether a participant's result is lost, or held up by more than a transfer or a queue."""
        passes = self.kind == "waiting" and reasons.has_trait(self.reason, reasons.Trait.PASSES)
        return bool(self.name) and self.kind != "retried" and not passes


def list_absences(spec: TrainingSpec, rnd: FederatedRound) -> list[Absence]:
    """Those who have lost their task, and those whom the round would have invited but for their
    quarantine or their spent budget. An abandoned round or a removal is nobody's absence."""
    excused = ("RoundAbandoned", reasons.REMOVED)
    lost = (p for p in rnd.status.participants if p.is_lost and p.reason not in excused)
    found = [judge_task(rnd, task) for task in lost]
    number, excluded, spent = rnd.spec.round, rnd.excluded, set(rnd.spec.spent)
    for name in _list_sampled(spec, rnd, {*excluded, *spent}):
        if name in spent:
            kind, reason, message = "dropped", BUDGET_SPENT, "no round invites it any more"
        else:
            kind, reason = "quarantined", "Quarantined"
            message = f"missed too many rounds; excluded through round {excluded[name]}"
        found.append(Absence(round=number, name=name, kind=kind, reason=reason, message=message))
    return found


def find_gaps(spec: TrainingSpec, rounds: Iterable[FederatedRound]) -> dict[str, list[str]]:
    """For each participant, the reason for each published round that it missed."""
    gaps: dict[str, list[str]] = {}
    for rnd in rounds:
        if rnd.status.phase == "Published":
            for one in list_absences(spec, rnd):
                gaps.setdefault(one.name, []).append(one.reason)
    return gaps


def name_late(waited_for: str) -> str:
    """The reason of an update that came too late. If the site's owner could have helped, that is
    the cause, because a longer deadline would be the wrong remedy."""
    return waited_for if reasons.get_row(waited_for).who == reasons.OWNER else "Late"


def explain(reason: str) -> str:
    """A clause about the participant, such as `its owner refused`."""
    return _EXPLANATIONS.get(reason, reason)


def judge_task(rnd: FederatedRound, task: TaskStatus, role: Role = Role.TRAIN) -> Absence:
    reason = task.reason or task.state
    # An agent may call a withdrawal a refusal in the rounds after the one that it interrupted.
    if reason == "ConsentRefused" and task.name in (rnd.contributors or ()):
        reason = "ConsentWithdrawn"
    # `failures` starts over whenever a round invites the participant again.
    has_lost_last = task.is_lost or task.state == "Retrying"
    return Absence(
        round=rnd.spec.round,
        name=task.name,
        kind="declined" if task.is_declined else task.state.lower(),
        reason=reason,
        message=task.message or task.last_failure,
        role=role,
        attempts=task.attempt if has_lost_last else task.attempt - 1,
    )


def _list_sampled(spec: TrainingSpec, rnd: FederatedRound, left_out: set[str]) -> list[str]:
    """Those of `left_out` whom spec.selection would have chosen."""
    if not left_out:
        return []
    ranked = spec.seeded_selection.shuffle(
        left_out.union(spec.by_name), rnd.spec.round, rnd.status.turns
    )
    count = max(spec.selection.count_invited(len(ranked)), len(rnd.spec.invited))
    return sorted(left_out.intersection(ranked[:count]))
