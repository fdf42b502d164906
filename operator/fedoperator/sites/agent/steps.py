"""Decides what a site's agent does next for one piece of work.

The agent waits for the owner's consent, fetches the global model, starts the processes, and sends
their output. `next_step` decides only from the present state, so a restarted agent need not know
its earlier steps.
"""

import enum
from collections.abc import Sequence
from dataclasses import dataclass

from fedoperator.objects import reading
from fedoperator.objects.remote import Progress, unsigned
from fedoperator.rounds.observed import Child, ChildState, Trouble
from fedoperator.sites.agent.offered import OfferedWork
from fedtrain.contract import Exit, Role

MISSING = "ConsentMissing"
WITHDRAWN = "ConsentWithdrawn"
REFUSED = "ConsentRefused"
NOT_READY = "SiteNotReady"
SENT = Progress(state="Succeeded")
"""The progress of work whose output the gateway has confirmed."""
DETAILS = "the site's log has the details"
"""The message that the gateway gets instead of the site's own message, which may quote data or name
paths, claims and nodes."""
_MESSAGES = {
    "SiteDiskFailed": f"the site's disk is full or broken; {DETAILS}",
    "ModelDamaged": f"the global model arrived twice with a wrong digest; {DETAILS}",
    "BaseModelDamaged": f"the base model arrived twice with a wrong digest; {DETAILS}",
    "ProxyRefuses": f"a proxy between the site and the gateway refuses the transfer; {DETAILS}",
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
class WorkState:
    """All that the agent knows about one piece of work when it decides the next step.

    offered: the work as the gateway names it, or None if the gateway no longer wants it. refusals:
    why the owner's consent does not cover the work. lacks: what the site itself needs before it can
    start the work. is_refused: whether the owner has refused the whole training. has_model: whether
    the base and global models that the work needs are at the site. child: its processes, or None
    before their start. reported: the progress that the agent reported last, or None if that is
    unknown. trouble: why the last transfer of the work's files failed, or why the work could not
    start.
    """

    offered: OfferedWork | None
    refusals: Sequence[str] = ()
    lacks: Sequence[str] = ()
    is_refused: bool = False
    has_model: bool = False
    child: Child | None = None
    reported: Progress | None = None
    trouble: Trouble | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NextStep:
    """The agent's next action, and the progress that it must report to the gateway, or None if it
    need not report any."""

    action: Action
    progress: Progress | None = None


def next_step(work: WorkState) -> NextStep:
    """What the agent must do next for a piece of work, and which progress it must report to the
    gateway."""
    child = work.child
    if work.offered is None:
        return NextStep(action=Action.WAIT if child is None else Action.END)
    if work.offered.is_over or work.reported == SENT:
        # If an agent was killed just after it reported the owner's refusal, the work's pods may
        # still run.
        runs = child is not None and not child.finished
        return NextStep(action=Action.END if runs and work.refusals else Action.WAIT)
    if (unfit := work.offered.unfit) is not None:
        # This message quotes only the coordinator's own offer.
        return NextStep(
            action=Action.WAIT, progress=Progress(reason=unfit.reason, message=unfit.message)
        )
    if work.refusals:
        unanswered = Action.WAIT if work.is_refused else Action.ASK
        action = unanswered if child is None else Action.END
        return NextStep(action=action, progress=_without_consent(work))
    if child is None and work.lacks:
        return NextStep(
            action=Action.WAIT, progress=Progress(reason=NOT_READY, message=work.lacks[0])
        )
    if child is None and work.has_model:
        progress = None if work.trouble is None else _pending(work.trouble)
        return NextStep(action=Action.START, progress=progress)
    if child is None:
        return NextStep(action=Action.FETCH, progress=_pending(work.trouble))
    if child.state is ChildState.SUCCEEDED and work.trouble is None:
        return NextStep(action=Action.SEND, progress=Progress(state="Ready"))
    if child.finished:
        return NextStep(action=Action.WAIT, progress=_failed(child, work.trouble))
    if child.state is ChildState.READY and not child.deleting:
        return NextStep(action=Action.WAIT, progress=Progress(state="Ready"))
    return NextStep(action=Action.WAIT, progress=_waiting(child))


def _without_consent(work: WorkState) -> Progress:
    """The progress of work that the owner of the data does not allow, or no longer allows. If the
    owner refuses the training, the agent reports failed work, so that the round need not wait for
    its deadline."""
    before = work.reported or Progress()
    had_consent = before.state == "Ready" or before.reason == WITHDRAWN
    if work.is_refused:
        reason, message = WITHDRAWN if had_consent else REFUSED, work.refusals[0]
        return Progress(state="Failed", reason=reason, message=message, exit=int(Exit.DATA))
    return Progress(reason=WITHDRAWN if had_consent else MISSING, message=work.refusals[0])


def _waiting(child: Child) -> Progress:
    """The progress of work that the agent has started, but whose processes do not run yet."""
    if child.queued:
        return Progress(reason="Queued", message="the site does other work first")
    return _pending(child.trouble)


def _pending(trouble: Trouble | None) -> Progress:
    if trouble is None:
        return Progress()
    return Progress(reason=trouble.reason, message=_describe(trouble))


def _describe(trouble: Trouble) -> str:
    """A fixed sentence for the coordinator, because the text of an error stays at the site."""
    return _MESSAGES.get(trouble.reason, DETAILS)


def _failed(child: Child, sending: Trouble | None) -> Progress:
    """The progress of work that failed in its processes, or when the agent sent its output.
    sending: why the output cannot be sent, or None if the processes failed."""
    result = None
    if sending is not None:
        # Let the coordinator try again, because the next attempt makes another output.
        code, reason, message = Exit.TRY_AGAIN, sending.reason, _describe(sending)
    else:
        code = reading.exit_of_failure(child.failure)
        reason, message = child.trouble.reason if child.trouble else "Failed", DETAILS
        if code is Exit.VERDICTS and child.identity.role is Role.OPEN:
            result = unsigned(child.result)
    return Progress(state="Failed", reason=reason, message=message, exit=int(code), result=result)
