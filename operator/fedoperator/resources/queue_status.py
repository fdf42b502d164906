"""Explains why a Job is suspended, with the help of Kueue's Workload and the Job's events."""

from collections.abc import Sequence
from dataclasses import replace

from fedoperator.resources import pod_events
from fedoperator.resources.metadata import View
from fedoperator.rounds.observed import INADMISSIBLE, QUEUED, Problem, WorkloadStatus
from fedtrain.contract import Role

JOB_UID_LABEL = "kueue.x-k8s.io/job-uid"
"""The label by which a Workload names its Job."""

_SUSPENDED = "JobSuspended"


def explain_suspension(queue: str) -> Problem:
    """What the Job alone says. `queue` is its LocalQueue, or empty."""
    if not queue:
        message = "the Job was suspended; set its own spec.suspend to false to resume it"
        return Problem(reason=_SUSPENDED, message=message)
    return Problem(reason=QUEUED, message=f"waiting in queue {queue!r}")


def apply_events(job: WorkloadStatus, events: Sequence[View]) -> WorkloadStatus:
    """Add why Kueue took a Job back. It never resumes one whose Workload it has deactivated."""
    stopped = pod_events.find_last_event(e for e in events if e.get("reason") == "Stopped")
    if stopped is None or job.problem is None:
        return job
    cause = stopped.get("message") or ""
    if "deactivated" in cause:
        message = f"Kueue stopped the Job: {cause}; to queue it again, delete Job {job.name}"
        return replace(job, problem=Problem(reason=_SUSPENDED, message=message))
    message = f"{job.problem.message}; Kueue stopped the Job: {cause}"
    return replace(job, problem=replace(job.problem, message=message))


def apply_workloads(job: WorkloadStatus, workloads: Sequence[View] | None) -> WorkloadStatus:
    """Quote Kueue on a Job that has waited for a while. `workloads` are the Job's, or None if the
    cluster does not have that resource."""
    if job.problem is None or job.problem.reason != QUEUED:
        return job
    problem = _explain_workloads(job, job.problem, workloads)
    return replace(job, problem=problem)


def _explain_workloads(
    job: WorkloadStatus, known: Problem, workloads: Sequence[View] | None
) -> Problem:
    if workloads is None:
        if job.key.role is not Role.PREPARE:
            return known  # something else has admitted the training's first Job
        remedy = "install it, or delete the training and apply it again without a queue"
        message = f"the Job is in queue {job.queue!r}, but this cluster has no Kueue; {remedy}"
        return Problem(reason=INADMISSIBLE, message=message)
    if not workloads:
        message = (
            f"Kueue has created no Workload for Job {job.name}; check that Kueue is running and "
            "manages this namespace. If the training's priority class does not exist, create it, "
            "or delete the training and apply it again with another"
        )
        return Problem(reason=INADMISSIBLE, message=message)
    condition = _find_unmet_condition(workloads[-1])
    if condition is None:
        return known
    cause = condition.get("message") or condition.get("reason") or ""
    if condition.get("reason") == INADMISSIBLE:
        remedy = "repair the queue, or suspend the training and set spec.scheduling.queueName"
        return Problem(
            reason=INADMISSIBLE, message=f"Kueue cannot admit the Job: {cause}; {remedy}"
        )
    if cause in known.message:  # the cause of an eviction is also in the Job's event
        return known
    return replace(known, message=f"{known.message}: {cause}")


def _find_unmet_condition(workload: View) -> View | None:
    """Why a Workload has no quota, or else the admission check that it still waits for."""
    status = workload.get("status") or {}
    for condition in status.get("conditions") or ():
        if condition["type"] == "QuotaReserved" and condition["status"] == "False":
            return dict(condition)
    for check in status.get("admissionChecks") or ():
        if check.get("state") != "Ready":
            state = check.get("message") or check.get("state")
            return {"message": f"admission check {check.get('name')}: {state}"}
    return None
