"""Builds the commands that the output suggests, so that they work as they are printed."""

import argparse
import shlex
from collections.abc import Sequence
from pathlib import Path

from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training
from fedoperator.rounds.observed import Failure
from fedoperator.rounds.privacy import privacy_budget
from fedoperator.runtime import run_command
from fedoperator.runtime.run_directory import NAMESPACE, RunDir
from fedoperator.runtime.suspend_files import is_set_in_manifest
from fedoperator.verdicts import next_steps


def format_cluster_flags(options: argparse.Namespace) -> str:
    """The user's flags that select a cluster and a namespace, each after a space."""
    given = {"-n": options.namespace, "--context": options.context}
    given["--kubeconfig"] = options.kubeconfig
    return "".join(f" {flag} {shlex.quote(value)}" for flag, value in given.items() if value)


def format_failure_logs(
    training: Training, records: Sequence[FederatedRound], name: str, flags: str
) -> str:
    """The command that shows the logs of failures, or "" if no task has left one here."""
    tasks = [task for record in records for _, task in record.status.tasks()]
    tasks += [one for record in records if (one := record.status.aggregation) is not None]
    here = (task for task in tasks if training.spec.site_for(task.name) is None)
    if not any(_has_failed(task) for task in here):
        return ""
    return f"fedtrain logs {shlex.quote(name)}{flags} --failed"


def _has_failed(task: TaskStatus) -> bool:
    """Lateness sets the class of a failure too, but records no `last_failure`."""
    is_at_fault = task.failure not in ("", Failure.FREE)
    return task.failures > 0 or (is_at_fault and bool(task.last_failure))


def suggest_command(
    action: next_steps.Action,
    training: Training,
    records: Sequence[FederatedRound],
    given: str,
    flags: str,
) -> str:
    """How to take a step from a terminal, if a command helps."""
    is_local = training.namespace == NAMESPACE
    name = shlex.quote(given) + ("" if is_local else flags)
    match action:
        case "RaiseLimit" if not is_local and (claim := _find_spent(training, records)):
            flags += f" -n {training.namespace}" if "/" in given else ""
            return f"for example, `fedtrain privacy limit EPSILON --folder pvc/{claim}{flags}`"
        case "RaiseLimit" | "StartAgain":
            return f"check `fedtrain logs {name}`"
        case "Resume" if is_local and is_set_in_manifest(RunDir(Path(given)), training):
            return "unset spec.suspend"
        case "Resume":
            return f"fedtrain resume {name}"
        case "Rerun":
            return run_command.describe(RunDir(Path(given)), given)
    return ""


def _find_spent(training: Training, records: Sequence[FederatedRound]) -> str | None:
    """The scratch claim of a participant whose privacy limit has ended the training."""
    if not records:
        return None
    spent = map(training.spec.participant, privacy_budget.list_spent(training.spec, records[-1]))
    return next((one.scratch.claim_name for one in spent if one and one.scratch), None)
