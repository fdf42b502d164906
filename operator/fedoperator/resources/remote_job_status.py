"""The status of a remote Job: the gateway writes a site's progress, and the operator reads it.

The API server refuses a status that Kubernetes' Job controller would not write. So a finished
remote Job has two conditions for its end, and a start time.
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from fedoperator.resources.site_protocol import Progress
from fedtrain.contract import Message

SUCCEEDED, FAILED = "SuccessCriteriaMet", "FailureTarget"
"""Types of the condition that a Job gets first when it succeeds or fails."""

WAITING = "fedtrain.dev/Waits"
"""Type of the condition that says why a site does not work on the Job."""

SITE_REPORT = "fedtrain.dev/Ready"
"""Type of the condition that keeps the site's last report (`Progress.own`) while the gateway holds
up the work."""

RESULT = "fedtrain.dev/Result"
"""Type of the condition that names the participants whose updates a key holder refuses."""

_EXIT = re.compile(r"exit code ([0-9]{1,3}): (.*)", re.DOTALL)


def build_status(job: Mapping[str, Any], progress: Progress, now: datetime) -> dict[str, Any]:
    """The new status of an unfinished remote Job. Unchanged progress gives an unchanged status."""
    old, time = job.get("status") or {}, now.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    started = old.get("startTime") or time

    def condition(kind: str, reason: str, message: str, status: str = "True") -> dict[str, str]:
        new = {"type": kind, "status": status, "reason": reason, "message": message}
        for known in old.get("conditions") or []:
            if all(known.get(name, "") == value for name, value in new.items()):
                # Keep the time of an unchanged condition, so that the Job does not change.
                return dict(known)
        return {**new, "lastTransitionTime": time}

    status: dict[str, Any] = {"startTime": started, "active": 0, "ready": 0, "conditions": []}
    reason, message = progress.reason, progress.message
    if progress.state == "Succeeded":
        result = Message(result=progress.result or {}).encode().decode()
        ends = [(SUCCEEDED, result), ("Complete", "the output is published")]
        status["conditions"] = [condition(kind, "OutputPublished", text) for kind, text in ends]
        return {**status, "succeeded": 1, "completionTime": max(started, time)}
    if progress.state == "Failed":
        text = message if progress.exit is None else f"exit code {progress.exit}: {message}"
        status["conditions"] = [condition(kind, reason, text) for kind in (FAILED, "Failed")]
        if progress.result:
            found = Message(result=progress.result).encode().decode()
            status["conditions"].append(condition(RESULT, reason, found))
        return {**status, "failed": 1}
    if progress.state == "Ready":
        return {**status, "active": 1, "ready": 1}
    if reason:
        status["conditions"].append(condition(WAITING, reason, message))
    if progress.own is not None:
        own = Progress.from_document(progress.own)
        ready = "True" if own.state == "Ready" else "False"
        status["conditions"].append(condition(SITE_REPORT, own.reason, own.message, ready))
    return status


def read_progress(job: Mapping[str, Any]) -> Progress:
    """The progress in the status of a remote Job."""
    status = job.get("status") or {}
    conditions = {c["type"]: c for c in status.get("conditions") or []}

    def said(kind: str, state: str = "Pending") -> Progress:
        known = conditions.get(kind) or {}
        reason, message = known.get("reason") or "", known.get("message") or ""
        return Progress(state=state, reason=reason, message=message)

    def result(kind: str) -> Mapping[str, Any] | None:
        message = Message.decode(said(kind).message)
        return message.result if message else None

    if SUCCEEDED in conditions:
        return Progress(state="Succeeded", result=result(SUCCEEDED))
    if FAILED in conditions:
        failed = replace(said(FAILED, "Failed"), result=result(RESULT))
        code = _EXIT.fullmatch(failed.message)
        return replace(failed, exit=int(code[1]), message=code[2]) if code else failed
    if status.get("ready"):
        return Progress(state="Ready")
    if SITE_REPORT in conditions:
        state = "Ready" if conditions[SITE_REPORT]["status"] == "True" else "Pending"
        return replace(said(WAITING), own=said(SITE_REPORT, state).to_document())
    return said(WAITING)
