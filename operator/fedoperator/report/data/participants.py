"""Builds a table row for each participant, with the participant's results in all rounds."""

import statistics
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskState, TaskStatus
from fedoperator.api.training import TrainingSpec
from fedoperator.verdicts import attendance
from fedoperator.verdicts.attendance import Absence

_LETTERS: Mapping[TaskState, str] = {"Accepted": "A", "Reported": "P", "Dropped": "D"}
LEGEND = {
    "A": "accepted",
    "P": "reported",
    "F": "failed",
    "L": "late",
    "R": "rejected",
    "D": "dropped",
    "N": "declined",
    "Q": "quarantined",
    "o": "in progress",
    ".": "not invited",
}
_LETTER_BY_KIND = {kind: letter for letter, kind in LEGEND.items()}


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """A participant's row. `strip` has one state letter per round, `samples` is from the last
    accepted update, and `weight` and `seconds` are means over accepted updates."""

    name: str
    strip: str
    invited: int
    accepted: int
    missed: int
    lost_attempts: int
    samples: int | None
    weight: float | None
    seconds: float | None
    score: float | str | None
    """The metric `ReportData.score` in the participant's latest evaluation, or why that failed."""


def build_rows(
    spec: TrainingSpec, trained: Sequence[FederatedRound], setbacks: Sequence[Absence], score: str
) -> list[Row]:
    """The rows of all participants in the order of the spec, then of removed participants."""
    invited = {rnd.spec.round: {p.name: p for p in rnd.status.participants} for rnd in trained}
    gaps = attendance.find_gaps(spec, trained)
    kinds, lost_attempts = {}, Counter[str]()
    for one in setbacks:
        if one.is_update:
            kinds[one.round, one.name] = one.kind
            lost_attempts[one.name] += one.attempts
    scores: dict[str, float | str] = {}
    for task in (task for rnd in trained for task in rnd.status.evaluation):
        if task.is_lost or score in task.metrics:
            scores[task.name] = task.metrics.get(score, task.reason or task.state)
    gone = sorted({name for tasks in invited.values() for name in tasks} - spec.by_name.keys())
    rows = []
    for name in (*(one.name for one in spec.participants), *gone):
        mine = [tasks[name] for tasks in invited.values() if name in tasks]
        accepted = [task for task in mine if task.state == "Accepted"]
        weights = [task.weight for task in accepted if task.weight is not None]
        seconds = [task.seconds for task in accepted if task.seconds is not None]
        row = Row(
            name=name,
            strip="".join(_letter(invited[n].get(name), kinds.get((n, name))) for n in invited),
            invited=len(mine),
            accepted=len(accepted),
            missed=len(gaps.get(name, ())),
            lost_attempts=lost_attempts[name],
            samples=accepted[-1].samples if accepted else None,
            weight=statistics.fmean(weights) if weights else None,
            seconds=statistics.fmean(seconds) if seconds else None,
            score=scores.get(name),
        )
        rows.append(row)
    return rows


def _letter(task: TaskStatus | None, kind: str | None) -> str:
    if kind in _LETTER_BY_KIND:
        return _LETTER_BY_KIND[kind]
    return "." if task is None else _LETTERS.get(task.state, "o")
