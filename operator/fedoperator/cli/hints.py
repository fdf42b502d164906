"""Builds the commands that the output suggests, so that they work as they are printed."""

import argparse
import shlex
from collections.abc import Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training
from fedoperator.rounds.observed import Failure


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
