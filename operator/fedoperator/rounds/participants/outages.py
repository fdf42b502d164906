"""Keeps a deadline from acting on an outdated report of a site.

A site's last report stays "running" while the gateway, the ingress or the coordinator is down,
although its update may be finished. So a running task is late only once the gateway has heard from
the site after the deadline. If no such word arrives, the site counts as away.
"""

from datetime import datetime, timedelta

from fedoperator.api.task_status import TaskStatus
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import SITE_AWAY, UPLOADING, WorkloadState, WorkloadStatus

CONFIRMATION_TIMEOUT = timedelta(minutes=3)
"""Time after a deadline in which a working gateway either confirms the task, which it does every
minute, or notices that the site has been silent for 90 s."""

RECONNECT_TIMEOUT = timedelta(seconds=90)
"""Time that sites get to reach a restarted coordinator; agents back off for up to a minute."""

_UNHEARD = "there is no recent report from the site; check that the gateway is running"


def postpone(context: Context, job: WorkloadStatus, due: datetime, limit: timedelta) -> datetime:
    """When to act on a deadline of `limit` that ends at `due`, for a workload at a site."""
    if job.heard_at is not None and job.heard_at >= due:
        return due
    at = context.find_end(due, CONFIRMATION_TIMEOUT) if _is_running(job) else due
    since = context.watching_since
    if since is None or job.created_at >= since or due >= since + RECONNECT_TIMEOUT:
        return at
    # The deadline passed during the coordinator's outage, which may have held up an upload.
    is_uploading = job.problem is not None and job.problem.reason == UPLOADING
    return max(at, since + (max(limit, RECONNECT_TIMEOUT) if is_uploading else RECONNECT_TIMEOUT))


def mark_unheard(
    context: Context, job: WorkloadStatus, task: TaskStatus, due: datetime, limit: timedelta
) -> TaskStatus:
    """Count the site of an overdue task as away if the gateway has not confirmed that it runs."""
    is_confirmed = job.heard_at is not None and job.heard_at >= due
    if is_confirmed or not _is_running(job) or context.now < postpone(context, job, due, limit):
        return task
    return task.with_state(task.state, SITE_AWAY, _UNHEARD)


def _is_running(job: WorkloadStatus) -> bool:
    return job.state is WorkloadState.READY and job.problem is None
