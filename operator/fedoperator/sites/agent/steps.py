"""Decides what a site's agent does next for one piece of work.

The agent waits for the owner's consent, fetches the global model, starts the processes, and sends
their output. `next_step` decides only from the present state, so a restarted agent need not know
its earlier steps.
"""

import enum
from collections.abc import Sequence
from dataclasses import dataclass

from fedoperator.resources import job_status
from fedoperator.resources.site_protocol import Progress, extract_unsigned
from fedoperator.rounds.observed import Problem, WorkloadState, WorkloadStatus
from fedoperator.sites.agent.offer_list import OfferedTask
from fedtrain.contract import Exit, Role

CONSENT_MISSING = "ConsentMissing"
CONSENT_WITHDRAWN = "ConsentWithdrawn"
CONSENT_REFUSED = "ConsentRefused"
SITE_NOT_READY = "SiteNotReady"
UPLOADED = Progress(state="Succeeded")
"""The progress of work whose output the gateway has confirmed."""
REDACTED_MESSAGE = "the site's log has the details"
"""The message that the gateway gets instead of the site's own message, which may quote data or name
paths, claims and nodes."""
_MESSAGES = {
    "SiteDiskFailed": f"the site's disk is full or broken; {REDACTED_MESSAGE}",
    "ModelDamaged": f"the global model arrived twice with a wrong digest; {REDACTED_MESSAGE}",
    "BaseModelDamaged": f"the base model arrived twice with a wrong digest; {REDACTED_MESSAGE}",
    "ProxyRefuses": f"a proxy between the site and the gateway refuses the transfer; {REDACTED_MESSAGE}",
}


class Action(enum.Enum):
    """What the agent does for a piece of work, apart from its reports to the gateway."""

    ASK = "ask the owner of the data for consent"
    FETCH = "fetch the base model or the global model"
    START = "start the processes"
    END = "end the processes, and forget how they ended"
    SEND = "send the output"
    WAIT = "wait"


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskState:
    """All that the agent knows about one piece of work when it decides the next step.

    offered: the work as the gateway names it, or None if the gateway no longer wants it. refusals:
    why the owner's consent does not cover the work. lacks: what the site itself needs before it can
    start the work. is_refused: whether the owner has refused the whole training. has_model: whether
    the base and global models that the work needs are at the site. child: its processes, or None
    before their start. reported: the progress that the agent reported last, or None if that is
    unknown. trouble: why the last transfer of the work's files failed, or why the work could not
    start.
    """

    offered: OfferedTask | None
    violations: Sequence[str] = ()
    unmet: Sequence[str] = ()
    is_refused: bool = False
    has_model: bool = False
    workload: WorkloadStatus | None = None
    reported: Progress | None = None
    problem: Problem | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NextStep:
    """The agent's next action, and the progress that it must report to the gateway, or None if it
    need not report any."""

    action: Action
    progress: Progress | None = None


def next_step(state: TaskState) -> NextStep:
    """What the agent must do next for a piece of work, and which progress it must report to the
    gateway."""
    workload = state.workload
    if state.offered is None:
        return NextStep(action=Action.WAIT if workload is None else Action.END)
    if state.offered.is_finished or state.reported == UPLOADED:
        # If an agent was killed just after it reported the owner's refusal, the work's pods may
        # still run.
        runs = workload is not None and not workload.finished
        return NextStep(action=Action.END if runs and state.violations else Action.WAIT)
    if (invalid := state.offered.invalid) is not None:
        # This message quotes only the coordinator's own offer.
        return NextStep(
            action=Action.WAIT, progress=Progress(reason=invalid.reason, message=invalid.message)
        )
    if state.violations:
        unanswered = Action.WAIT if state.is_refused else Action.ASK
        action = unanswered if workload is None else Action.END
        return NextStep(action=action, progress=_progress_without_consent(state))
    if workload is None and state.unmet:
        return NextStep(
            action=Action.WAIT, progress=Progress(reason=SITE_NOT_READY, message=state.unmet[0])
        )
    if workload is None and state.has_model:
        progress = None if state.problem is None else _pending_progress(state.problem)
        return NextStep(action=Action.START, progress=progress)
    if workload is None:
        return NextStep(action=Action.FETCH, progress=_pending_progress(state.problem))
    if workload.state is WorkloadState.SUCCEEDED and state.problem is None:
        return NextStep(action=Action.SEND, progress=Progress(state="Ready"))
    if workload.finished:
        return NextStep(action=Action.WAIT, progress=_failed_progress(workload, state.problem))
    if workload.state is WorkloadState.READY and not workload.deleting:
        return NextStep(action=Action.WAIT, progress=Progress(state="Ready"))
    return NextStep(action=Action.WAIT, progress=_waiting_progress(workload))


def _progress_without_consent(state: TaskState) -> Progress:
    """The progress of work that the owner of the data does not allow, or no longer allows. If the
    owner refuses the training, the agent reports failed work, so that the round need not wait for
    its deadline."""
    before = state.reported or Progress()
    had_consent = before.state == "Ready" or before.reason == CONSENT_WITHDRAWN
    if state.is_refused:
        reason, message = CONSENT_WITHDRAWN if had_consent else CONSENT_REFUSED, state.violations[0]
        return Progress(state="Failed", reason=reason, message=message, exit=int(Exit.DATA))
    return Progress(
        reason=CONSENT_WITHDRAWN if had_consent else CONSENT_MISSING, message=state.violations[0]
    )


def _waiting_progress(workload: WorkloadStatus) -> Progress:
    """The progress of work that the agent has started, but whose processes do not run yet."""
    if workload.queued:
        return Progress(reason="Queued", message="the site does other work first")
    return _pending_progress(workload.problem)


def _pending_progress(problem: Problem | None) -> Progress:
    if problem is None:
        return Progress()
    return Progress(reason=problem.reason, message=_redact(problem))


def _redact(problem: Problem) -> str:
    """A fixed sentence for the coordinator, because the text of an error stays at the site."""
    return _MESSAGES.get(problem.reason, REDACTED_MESSAGE)


def _failed_progress(workload: WorkloadStatus, upload_problem: Problem | None) -> Progress:
    """The progress of work that failed in its processes, or when the agent sent its output.
    sending: why the output cannot be sent, or None if the processes failed."""
    result = None
    if upload_problem is not None:
        # Let the coordinator try again, because the next attempt makes another output.
        code, reason, message = Exit.TRY_AGAIN, upload_problem.reason, _redact(upload_problem)
    else:
        code = job_status.exit_code_for_failure(workload.failure)
        reason, message = (
            workload.problem.reason if workload.problem else "Failed",
            REDACTED_MESSAGE,
        )
        if code is Exit.VERDICTS and workload.key.role is Role.OPEN:
            result = extract_unsigned(workload.result)
    return Progress(state="Failed", reason=reason, message=message, exit=int(code), result=result)
