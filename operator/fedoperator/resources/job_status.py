"""Reads the state of a workload from its Job, with help from its pods and their events."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from fedoperator.api.scheduling import QUEUE_LABEL
from fedoperator.protocol.offers import Progress
from fedoperator.resources import claims, gangs, labels, pod_status, queue_status
from fedoperator.resources.metadata import View, get_label, is_deleting
from fedoperator.resources.remote_job_status import read_heard_at, read_progress
from fedoperator.resources.task_result import TaskResult, reason_at_site
from fedoperator.rounds.observed import (
    QUEUED,
    SITE_AWAY,
    STARTUP_GRACE,
    UPLOAD_FAILING,
    UPLOADING,
    Failure,
    Problem,
    WorkloadState,
    WorkloadStatus,
)

POD_LOST_AFTER = timedelta(minutes=2)
"""How long after its termination deadline a pod counts as lost with its node. With
podReplacementPolicy Failed, its Job would otherwise wait forever."""

UNSCHEDULED = frozenset({"Unschedulable", "SchedulerError", pod_status.NO_SCHEDULER})
"""Reasons of a workload with a pod that has no node."""


def observe(job: View, listed: Sequence[View] | None, now: datetime) -> WorkloadStatus | None:
    """Read a Job like `read_job`, and add what only the passing of time reveals."""
    pods = listed or ()
    workload = read_job(job, listed)
    if workload is None:
        return None
    workload = detect_lost_node(workload, pods, now)
    if workload.state is WorkloadState.PENDING:
        stuck = pod_status.detect_stuck_sidecar(pods, workload.key.role, now)
        problem = _detect_missing_gateway(job, now) or stuck or workload.problem
        return replace(workload, problem=problem)
    return workload


def needs_pods(job: View, now: datetime) -> bool:
    """Whether `observe` needs the Job's pods, because it has finished or is overdue. The pods of a
    remote Job are in another cluster and cannot be read."""
    if labels.is_remote(job):
        return False
    return is_finished(job) or (is_waiting(job, now) and not is_suspended(job))


def is_waiting(job: View, now: datetime) -> bool:
    """Whether a Job in this cluster should be ready by now, but is not."""
    has_started = is_finished(job) or is_ready(job)
    return not labels.is_remote(job) and not has_started and _is_overdue(job, now)


def needs_events(workload: WorkloadStatus) -> bool:
    """Whether a workload is pending for a reason that its pods do not show, or only in part."""
    is_vague = workload.problem is None or workload.problem.reason in {*UNSCHEDULED, QUEUED}
    return workload.state is WorkloadState.PENDING and is_vague


def apply_events(
    workload: WorkloadStatus, job: View, pods: Sequence[View], events: Sequence[View]
) -> WorkloadStatus:
    if workload.queued:
        return queue_status.apply_events(workload, events)
    in_site = labels.is_in_site(job)
    problem = pod_status.explain_pending(pods, events, workload.key.role, in_site=in_site)
    return replace(workload, problem=problem)


def read_job(job: View, listed: Sequence[View] | None = None) -> WorkloadStatus | None:
    """Read the state of a Job's task; None if the Job does not have fedtrain's labels. `listed` are
    its pods, or None if nobody has listed them."""
    pods = listed or ()
    key, meta = labels.attempt_key(job), job["metadata"]
    if key is None:
        return None
    failed, succeeded = _final_conditions(job)
    ended_at = (failed or succeeded or {}).get("lastTransitionTime")
    annotations = meta.get("annotations") or {}
    workload = WorkloadStatus(
        key=key,
        name=meta["name"],
        uid=meta["uid"],
        nodes=_nodes(job),
        created_at=datetime.fromisoformat(meta["creationTimestamp"]),
        ended_at=datetime.fromisoformat(ended_at) if ended_at else None,
        deleting=is_deleting(job),
        resident=labels.is_resident(job),
        has_disk=bool(claims.list_temporary(job)),
        spec_hash=annotations.get(labels.SPEC_HASH_ANNOTATION, ""),
        settings_hash=annotations.get(labels.SETTINGS_HASH_ANNOTATION, ""),
    )
    if labels.is_remote(job):  # the site runs it even if a queue (Kueue) has suspended it
        return apply_progress(replace(workload, at_site=True), read_progress(job))
    queue = get_label(job, QUEUE_LABEL) or ""
    workload = replace(workload, queue=queue)
    if is_suspended(job) and not (failed or succeeded):
        return replace(workload, problem=queue_status.explain_suspension(queue), queued=True)
    # An injected sidecar may fail the Job when it is stopped, although our containers succeeded.
    if failed and pod_status.count_succeeded(pods, key.role) < _nodes(job):
        in_site, scheduler = labels.is_in_site(job), gangs.get_other_scheduler(job)
        result = pod_status.read_failure(
            failed, listed, key.role, in_site=in_site, scheduler=scheduler
        )
        return result.apply_to(workload)
    if succeeded or failed:
        return pod_status.read_success(pods).apply_to(workload)
    if is_ready(job):
        return replace(workload, state=WorkloadState.READY)
    return apply_events(workload, job, pods, ())


def apply_progress(workload: WorkloadStatus, progress: Progress) -> WorkloadStatus:
    """Update a workload at a site with the latest report of the site or the gateway."""
    state, reason, message = WorkloadState(progress.state), progress.reason, progress.message
    if reason == SITE_AWAY and (progress.own or {}).get("reason") in (UPLOADING, UPLOAD_FAILING):
        # The update is finished, and a site whose line is down cannot report this itself.
        reason, message = UPLOAD_FAILING, f"the upload is interrupted: {message}"
    if state is WorkloadState.FAILED:
        reason = reason_at_site(reason)  # an older agent passes on the script's reason
        outcome = TaskResult.from_exit_code(progress.exit, reason, message, progress.result)
    else:
        problem = Problem(reason=reason, message=message) if reason else None
        outcome = TaskResult(state, problem, progress.result)
    return replace(outcome.apply_to(workload), heard_at=read_heard_at(progress))


def is_finished(job: View) -> bool:
    return any(_final_conditions(job))


def has_failed(job: View) -> bool:
    failed, _ = _final_conditions(job)
    return failed is not None


def is_ready(job: View) -> bool:
    """Whether all pods run or have succeeded; one shard may finish before another starts."""
    status = job.get("status") or {}
    return (status.get("ready") or 0) + (status.get("succeeded") or 0) >= _nodes(job)


def is_suspended(job: View) -> bool:
    return bool(job["spec"].get("suspend"))


def detect_lost_node(
    workload: WorkloadStatus, pods: Sequence[View], now: datetime
) -> WorkloadStatus:
    """Fail an unfinished workload that has a pod on an unresponsive node."""
    for pod in pods:
        lost_at = next_pod_lost_at([pod])
        if not workload.finished and lost_at is not None and now >= lost_at:
            meta, node = pod["metadata"], (pod.get("spec") or {}).get("nodeName", "")
            overdue = f"pod {meta['name']} should have terminated by {meta['deletionTimestamp']}"
            message = f"{overdue}, but its node {node} is not responding"
            return TaskResult.from_failure(Failure.FREE, "NodeLost", message).apply_to(workload)
    return workload


def next_pod_lost_at(pods: Iterable[View]) -> datetime | None:
    """When the first of the pods that are still terminating counts as lost."""
    times = (
        datetime.fromisoformat(deadline) + POD_LOST_AFTER
        for pod in pods
        if (deadline := pod["metadata"].get("deletionTimestamp")) is not None
        and (pod.get("status") or {}).get("phase") not in ("Succeeded", "Failed")
    )
    return min(times, default=None)


def _final_conditions(job: View) -> tuple[View | None, View | None]:
    """The conditions that mark a Job as failed and as succeeded. With a pod on a dead node, a Job
    gets FailureTarget or SuccessCriteriaMet, but never Failed or Complete (KEP-3998)."""
    conditions = (job.get("status") or {}).get("conditions") or []
    true = {c["type"]: c for c in conditions if c["status"] == "True"}
    failed = true.get("FailureTarget") or true.get("Failed")
    return failed, true.get("SuccessCriteriaMet") or true.get("Complete")


def _nodes(job: View) -> int:
    return job["spec"].get("parallelism") or 1


def _is_overdue(job: View, now: datetime) -> bool:
    return now - datetime.fromisoformat(job["metadata"]["creationTimestamp"]) >= STARTUP_GRACE


def _detect_missing_gateway(job: View, now: datetime) -> Problem | None:
    if not labels.is_remote(job) or job.get("status") or not _is_overdue(job, now):
        return None
    site = get_label(job, labels.SITE_LABEL)
    message = f"no gateway is offering the task to site {site!r}; set gateway.host in the chart"
    return Problem(reason="GatewayMissing", message=message)
