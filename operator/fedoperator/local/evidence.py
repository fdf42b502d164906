"""Stores in a file how a workload of `fedtrain run` ended, in place of the conditions of a Job."""

import json
import signal
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path

from fedoperator.local import folder
from fedoperator.local.folder import Folder
from fedoperator.objects import reading
from fedoperator.rounds import observed
from fedoperator.rounds.observed import Child, ChildState, Identity, Trouble
from fedtrain.contract import Exit, Message, Role

_MESSAGE_LIMIT = 2**20


def over(child: Child, code: int, path: Path, log: str, sentence: str = "") -> Child:
    """The state of a workload after its processes have ended, with the result or the failure.

    code: exit code of the first node that failed, or 0; negative for a signal. path: file with the
    termination message of the node that ended with `code`. log: name of the node's log file, which
    the failure's message names. sentence: the error if no process could start.
    """
    message = _message(path)
    if code == Exit.OK:
        result = message.result if message is not None and message.result else None
        return replace(child, state=ChildState.SUCCEEDED, result=result)
    told = message or Message(reason=_reason(code), message=sentence or _sentence(code))
    where = "" if code == Exit.VERDICTS else f" ({log})"
    return replace(
        child,
        state=ChildState.FAILED,
        failure=reading.failure_of_exit(code),
        trouble=Trouble(reason=told.reason, message=f"{told.message}{where}"),
        result=told.result,
    )


def write(child: Child, home: Folder, pids: Sequence[int] = ()) -> None:
    """Write the state of a workload to its child.json. pids: the ids of the workload's running
    processes, for users only."""
    identity, trouble = child.identity, child.trouble
    document = {
        "uid": child.uid,
        "role": str(identity.role),
        "round": identity.round,
        "participant": identity.participant,
        "attempt": identity.attempt,
        "state": child.state.value,
        "nodes": child.nodes,
        "resident": child.resident,
        "createdAt": child.created_at.isoformat(),
        "pids": list(pids),
        "failure": child.failure.value if child.failure else None,
        "reason": trouble.reason if trouble else "",
        "message": trouble.message if trouble else "",
        "result": None if child.result is None else dict(child.result),
    }
    path = home.children / child.name / "child.json"
    folder.write(path, json.dumps(document, indent=1, sort_keys=True) + "\n")


def read(name: str, home: Folder) -> Child | None:
    """The state of the workload `name`, or None if the workload is unfinished or its child.json is
    missing or invalid."""
    try:
        said = json.loads((home.children / name / "child.json").read_text())
        failure = observed.Failure(said["failure"]) if said["failure"] else None
        child = Child(
            identity=Identity(
                Role(said["role"]), said["round"], said["participant"], said["attempt"]
            ),
            name=name,
            uid=said["uid"],
            state=ChildState(said["state"]),
            nodes=said.get("nodes", 1),
            resident=said.get("resident", False),
            created_at=datetime.fromisoformat(said["createdAt"]),
            failure=failure,
            trouble=Trouble(reason=said["reason"], message=said["message"]) if failure else None,
            result=said["result"],
        )
    except (OSError, ValueError, KeyError, TypeError):
        return None
    return child if child.finished else None


def _message(path: Path) -> Message | None:
    try:
        with folder.opened(path) as file:  # the script may have left a FIFO, which would block
            return Message.decode(file.read(_MESSAGE_LIMIT).decode(errors="replace"))
    except OSError:
        return None


def _reason(code: int) -> str:
    return "Killed" if code < 0 else reading.reason_of_exit(code)


def _sentence(code: int) -> str:
    if code < 0:
        hint = " (out of memory?)" if code == -signal.SIGKILL else ""
        return f"the process was killed by {signal.Signals(-code).name}{hint}"
    return f"the process ended with exit code {code}"
