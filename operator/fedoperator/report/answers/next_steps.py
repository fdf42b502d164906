"""Decides who must act so that a training can continue, and what they must do."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Literal

from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training
from fedoperator.common.formatting import join_names
from fedoperator.report.sites_table import SiteView
from fedtrain.contract import BUDGET_SPENT

COORDINATOR, ADMINISTRATOR, OWNER = "The coordinator", "The cluster's administrator", "owner"

_PASSING = frozenset(
    {"", "Downloading", "Uploading", "UploadOverdue", "Queued", "Fetching", "ModelDamaged"}
    | {"Disrupted", "NodeLost", "PodRejected", "ResultLost", "Late", "Removed", "RoundGivenUp"}
    | {"MultiAttach", "PullingImage"}
)
"""Reasons of tasks that need nobody's help."""

_OF_CLUSTER = frozenset(
    {"Unschedulable", "FailedCreate", "NoScheduler", "InitContainerFailed", "SidecarRuns"}
    | {"HubUnreachable", "Refused"}
)
_OF_CLAIMS = frozenset({"ClaimUnbound", "ClaimDiffers", "VolumeNodeConflict"})
"""Reasons whose remedy may be a new training, because `exchange` is immutable."""
_OF_COORDINATOR = {
    **dict.fromkeys(_OF_CLAIMS, "must apply the remedy for the volume that the status gives"),
    "GatewayMissing": "must set up the gateway, to which the sites connect",
    "ExchangeFull": "must make room on the volume for models and updates",
    "ExchangeFailed": "must repair the volume for models and updates",
    "GlobalModelLost": "must restore the volume for models and updates",
    "BaseModelDamaged": "must check its copy of the base model",
}
_ANSWER = "must allow or refuse the request"
_RECONNECT = "must start the site's agent, or restore its connection"
_OF_OWNER = {
    "ConsentMissing": _ANSWER,
    "ConsentRefused": "refused; the training needs that consent, or other participants",
    "ConsentWithdrawn": "withdrew consent; the training needs it again, or other participants",
    "SiteAway": _RECONNECT,
    "DownloadFailing": "must check the site's connection",
    "UploadFailing": "must check the site's connection",
    "SiteNotReady": "must finish setting up the site",
    "SiteDiskFailed": "must make room on the site's disk, or repair it",
    "AgentTooOld": "must upgrade the site's agent",
    "BudgetSpent": "must decide whether to raise the site's privacy limit",
    "BudgetRequired": "set a privacy limit, so the training needs a budget or an exemption",
}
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


def decide(
    training: Training,
    records: Sequence[FederatedRound],
    sites: Sequence[SiteView],
    *,
    is_active: bool = True,
) -> list[Step]:
    """What the training waits for people to do. `records` are in order."""
    phase = training.status.phase
    if phase == "Succeeded":
        return []
    if phase == "Failed":
        return _decide_after_failure(training)
    steps = []
    if phase == "Suspended":
        what = "must resume the training, which continues in the same round"
        steps = [Step(COORDINATOR, what, "Resume")]
    elif is_active or phase == "Blocked":
        # While the run is stopped, so is its gateway, and the sites' states mean nothing.
        steps = _list_fixes(training, records, sites if is_active else ())
    if not is_active:
        steps.append(Step(COORDINATOR, "must start `fedtrain run` again to continue", "Rerun"))
    return steps


def will_resume(training: Training) -> bool:
    """Whether the training is blocked, and continues by itself once the steps are taken."""
    return training.status.phase == "Blocked" and training.status.reason not in _OF_CLAIMS


def _decide_after_failure(training: Training) -> list[Step]:
    again = f"start a new {'evaluation' if training.spec.only_evaluates else 'training'}"
    if training.status.reason != BUDGET_SPENT:
        return [Step(COORDINATOR, f"must have the cause fixed, and {again}", "StartAgain")]
    return [
        Step("The data owners", "must decide whether to raise their privacy limits", "RaiseLimit"),
        Step(COORDINATOR, f"must then {again}"),
    ]


def _list_fixes(
    training: Training, records: Sequence[FederatedRound], sites: Sequence[SiteView]
) -> list[Step]:
    views = {view.name: view for view in sites}
    causes = [_find_cause(training, task, views) for task in _list_stuck(training, records)]
    explained = {name for _, _, name in causes}
    causes += [
        (OWNER, _ANSWER, view.name)
        for view in sites
        if view.name not in explained
        and any("Pending" in one.consents.values() for one in view.trainings)
    ]
    if training.status.phase == "Blocked" and not causes:
        if training.status.reason == "ConsentMissing":
            return [Step("The data owners", _ANSWER)]
        if what := _OF_OWNER.get(training.status.reason):  # no task exists before the quorum
            return [Step("A data owner whom the status names", what)]
        return [Step(COORDINATOR, f"must fix the problem {training.status.reason}".rstrip())]
    return _merge(causes)


def _list_stuck(training: Training, records: Sequence[FederatedRound]) -> Iterator[TaskStatus]:
    """Open tasks with a problem, and the lost ones if a blocked training lacks their results."""
    status = training.status
    lacks_results = status.phase == "Blocked" and status.reason in (
        "QuorumMissed",
        "KeyHoldersAway",
    )
    for record in records[-2:]:  # a model's evaluation overlaps the next round
        for _, task in record.status.tasks():
            is_needed = lacks_results and task.is_lost and record is records[-1]
            waits = task.is_open and task.reason not in _PASSING
            # While it has retries left, a failed script may well succeed without anybody's help.
            is_retried = task.state == "Retrying" and status.phase != "Blocked"
            if (waits and not is_retried) or (is_needed and task.reason not in _PASSING):
                yield task


def _find_cause(training: Training, task: TaskStatus, views: dict[str, SiteView]) -> _Cause:
    site, reason = training.spec.site_for(task.name), task.reason
    if reason in _OF_COORDINATOR:
        return COORDINATOR, _OF_COORDINATOR[reason], ""
    if site is None:
        who = ADMINISTRATOR if reason in _OF_CLUSTER else COORDINATOR
        return who, f"must fix the problem {reason}" + (" of" if task.name else ""), task.name
    if reason == "SiteAway" and site in views and views[site].state in _BY_SITE_STATE:
        return *_BY_SITE_STATE[views[site].state], site
    unknown = f"must look into the problem {reason}, whose details are in the site's log"
    return OWNER, _OF_OWNER.get(reason, unknown), site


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
