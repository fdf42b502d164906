"""Decides what to do next: who must act so that a training continues, or who can use its model."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, Protocol

from fedoperator.api import reasons
from fedoperator.api.reasons import ADMINISTRATOR, COORDINATOR, OWNER
from fedoperator.api.site import SiteTraining
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training
from fedoperator.common.formatting import join_names
from fedoperator.verdicts.gain import Gains
from fedtrain.contract import BUDGET_SPENT

_ANSWER = reasons.get_row("ConsentMissing").remedy
_MAY_BE_CHECKING = (
    "need not act if the site is still checking that it can train, and must otherwise finish "
    "setting it up"
)
_BY_SITE_STATE = {
    "Missing": (COORDINATOR, "must register the site"),
    "Revoked": (COORDINATOR, "must add a key for the site"),
    "Disconnected": (COORDINATOR, "must restart the gateway, which is no longer serving the site"),
    "Unknown": (OWNER, "must start the site's agent, which has never connected"),
    "Incompatible": (OWNER, "must run a version of the agent that fits the coordinator's"),
}

Action = Literal["Fix", "RaiseLimit", "StartAgain", "Resume", "Rerun"]

_Cause = tuple[str, str, str]
"""Who must act, what they must do, and the site or participant that it concerns, if any."""


@dataclass(frozen=True, slots=True)
class Step:
    """A sentence in two parts: `The data owner at north`, `must allow or refuse the request`.
    A terminal adds the command for its `action`."""

    who: str
    what: str
    action: Action = "Fix"


@dataclass(frozen=True, slots=True, kw_only=True)
class Obstacles:
    """What `rounds.status.outlook` has found in a training's way.

    Attributes:
        tasks: Those that need help.
        halted_by: The reason for which no round can be decided, if there is one.
        has_stopped_retrying: Whether only an edit brings another attempt.
    """

    tasks: Sequence[TaskStatus]
    halted_by: str
    has_stopped_retrying: bool


class SiteView(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def state(self) -> str: ...
    @property
    def trainings(self) -> Sequence[SiteTraining]: ...


def list_losers(gains: Gains) -> list[str]:
    """The participants against whose use of the shared model a verdict speaks."""
    return [name for name, one in gains.participants.items() if one.is_worse]


def has_lost(gains: Gains) -> bool:
    """Whether no view should suggest using the shared model."""
    if gains.constant and not gains.constant.is_beaten:
        return True
    verdicts = gains.participants.values()
    is_never_right = all(one.together == 0 and not one.criterion.less_is_better for one in verdicts)
    if is_never_right and any(one.is_behind for one in verdicts):
        return True
    losers = list_losers(gains)
    others = (one for name, one in gains.participants.items() if name not in losers)
    return bool(losers) and not any(one.is_ahead for one in others)


def decide(
    training: Training,
    obstacles: Obstacles,
    sites: Sequence[SiteView],
    *,
    is_active: bool = True,
) -> list[Step]:
    """What the training waits for people to do."""
    phase = training.status.phase
    if phase == "Succeeded":
        return []
    if phase == "Failed":
        return _decide_after_failure(training)
    steps = []
    if phase == "Suspended":
        what = "must resume the training, which continues in the same round"
        if obstacles.halted_by:
            steps.append(_advise(obstacles.halted_by))
            what = "must then resume the training, unless a new one replaces it"
        steps.append(Step(COORDINATOR, what, "Resume"))
    elif is_active or phase == "Blocked":
        # While the run is stopped, so is its gateway, and the sites' states mean nothing.
        steps = _list_fixes(training, obstacles, sites if is_active else ())
        if is_active and obstacles.has_stopped_retrying:
            steps.append(Step(COORDINATOR, "must then suspend the training and resume it"))
    if not is_active:
        steps.append(Step(COORDINATOR, "must start `fedtrain run` again to continue", "Rerun"))
    return steps


def _decide_after_failure(training: Training) -> list[Step]:
    again = f"start a new {'evaluation' if training.spec.only_evaluates else 'training'}"
    if training.status.reason != BUDGET_SPENT:
        return [Step(COORDINATOR, f"must have the cause fixed, and {again}", "StartAgain")]
    return [
        Step("The data owners", "must decide whether to raise their privacy limits", "RaiseLimit"),
        Step(COORDINATOR, f"must then {again}"),
    ]


def _list_fixes(training: Training, obstacles: Obstacles, sites: Sequence[SiteView]) -> list[Step]:
    views = {view.name: view for view in sites}
    causes = [_find_cause(training, task, views) for task in obstacles.tasks]
    explained = {name for _, _, name in causes}
    causes += [
        (OWNER, _ANSWER, view.name)
        for view in sites
        if view.name not in explained
        and any("Pending" in one.consents.values() for one in view.trainings)
    ]
    steps, reason = _merge(causes), training.status.reason
    if training.status.phase == "Blocked" and (not steps or obstacles.halted_by):
        return [_advise(reason), *steps]
    return steps


def _advise(reason: str) -> Step:
    """The step for a reason that no task has, as in the wait for a quorum of sites."""
    row = reasons.get_row(reason)
    if reason == "ConsentMissing":
        return Step("The data owners", row.remedy)
    if row.who == OWNER:
        what = _MAY_BE_CHECKING if reason == "SiteNotReady" else row.remedy
        return Step("A data owner whom the status names", what)
    return Step(row.who or COORDINATOR, row.remedy or f"must fix the problem {reason}".rstrip())


def _find_cause(training: Training, task: TaskStatus, views: dict[str, SiteView]) -> _Cause:
    site, reason = training.spec.site_for(task.name), task.reason
    row = reasons.get_row(reason)
    if row.who == COORDINATOR and row.remedy:
        return COORDINATOR, row.remedy, ""
    if site is None:
        who = ADMINISTRATOR if row.who == ADMINISTRATOR else COORDINATOR
        return who, f"must fix the problem {reason}" + (" of" if task.name else ""), task.name
    if reason == "SiteAway" and site in views and views[site].state in _BY_SITE_STATE:
        return *_BY_SITE_STATE[views[site].state], site
    unknown = f"must look into the problem {reason}, whose details are in the site's log"
    return OWNER, row.remedy or unknown, site


def _merge(causes: Sequence[_Cause]) -> list[Step]:
    """One step for all sites or participants that need the same thing."""
    grouped: dict[tuple[str, str], set[str]] = {}
    for who, what, name in causes:
        grouped.setdefault((who, what), set()).add(name)
    steps = []
    for (who, what), names in grouped.items():
        listed = join_names(sorted(names), 10)
        if who == OWNER:
            steps.append(Step(f"The data owner{'s' * (len(names) > 1)} at {listed}", what))
        else:
            steps.append(Step(who, f"{what} {listed}".rstrip()))
    return steps
