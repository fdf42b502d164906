"""Stores in a file how a workload of `fedtrain run` ended, in place of the conditions of a Job."""

import json
import re
import signal
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

from fedoperator.common.files import open_regular
from fedoperator.resources.task_result import TaskResult, reason_for_exit_code
from fedoperator.rounds import observed
from fedoperator.rounds.observed import AttemptKey, Problem, WorkloadState, WorkloadStatus
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common.atomic import replace_file
from fedtrain.contract import UNSAVED, Exit, Message, Role

_MESSAGE_LIMIT = 2**20
_LOG_PATH = re.compile(r" \(logs/[^ ]+\.log\)$")


def finished_status(
    child: WorkloadStatus, code: int, path: Path, log: str, error: str = ""
) -> WorkloadStatus:
    """A workload's status after its processes have exited.

    `code` is the exit code of the first node that failed (negative for a signal) or 0, and `path`
    and `log` are that node's termination message and log. `error` says why nothing could start.
    """
    message = _read_termination_message(path)
    if code == Exit.OK:
        result = message.result if message is not None and message.result else None
        return TaskResult(WorkloadState.SUCCEEDED, result=result).apply_to(child)
    reason = "Killed" if code < 0 else reason_for_exit_code(code)
    termination = message or Message(reason=reason, message=error or _describe_exit(code))
    where = "" if code == Exit.VERDICTS else f" ({log})"
    text = f"{termination.message}{where}"
    failed = TaskResult.from_exit_code(code, termination.reason, text, termination.result)
    return failed.apply_to(child)


def is_unsaved(path: Path) -> bool:
    """Whether a stopped script has lost work, by its first node's termination message."""
    message = _read_termination_message(path)
    return message is not None and UNSAVED in message.result


def omit_log_path(message: str) -> str:
    """A failure's message without the path that `finished_status` adds, and child.json stores."""
    return _LOG_PATH.sub("", message)


def write(child: WorkloadStatus, run_dir: RunDir, pids: Sequence[int] = ()) -> None:
    """Write the workload's child.json. `pids` is only there for users to read."""
    identity, problem = child.key, child.problem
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
        "reason": problem.reason if problem else "",
        "message": problem.message if problem else "",
        "result": None if child.result is None else dict(child.result),
    }
    path = run_dir.children / child.name / "child.json"
    replace_file(path, json.dumps(document, indent=1, sort_keys=True) + "\n")


def read(name: str, run_dir: RunDir) -> WorkloadStatus | None:
    """A finished workload's status, or None if child.json is unfinished, missing or invalid."""
    try:
        document = json.loads((run_dir.children / name / "child.json").read_text())
        failure = observed.Failure(document["failure"]) if document["failure"] else None
        child = WorkloadStatus(
            key=AttemptKey(
                Role(document["role"]),
                document["round"],
                document["participant"],
                document["attempt"],
            ),
            name=name,
            uid=document["uid"],
            state=WorkloadState(document["state"]),
            nodes=document.get("nodes", 1),
            resident=document.get("resident", False),
            created_at=datetime.fromisoformat(document["createdAt"]),
            failure=failure,
            problem=Problem(reason=document["reason"], message=document["message"])
            if failure
            else None,
            result=document["result"],
        )
    except OSError, ValueError, KeyError, TypeError:
        return None
    return child if child.finished else None


def _read_termination_message(path: Path) -> Message | None:
    try:
        with open_regular(path) as file:  # the script may have left a FIFO, which would block
            return Message.decode(file.read(_MESSAGE_LIMIT).decode(errors="replace"))
    except OSError:
        return None


def _describe_exit(code: int) -> str:
    if code < 0:
        hint = " (out of memory?)" if code == -signal.SIGKILL else ""
        return f"the process was killed by {signal.Signals(-code).name}{hint}"
    return f"the process ended with exit code {code}"
