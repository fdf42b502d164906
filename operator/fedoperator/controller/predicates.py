"""Decides which watch events make the operator reconcile a training."""

from fedoperator.controller import ownership
from fedoperator.resources import job_status
from fedoperator.resources.labels import is_remote
from fedoperator.resources.metadata import View, is_deleting


def needs_reconcile(training: View) -> bool:
    """Whether a change to a training matters. The operator writes the status itself, and reads
    labels only at the start. See also `read_operators`."""
    observed = (training.get("status") or {}).get("observedGeneration")
    return observed != training["metadata"].get("generation") or is_deleting(training)


def read_operators(training: View) -> tuple[str | None, str | None]:
    """Who runs a training, and who is asked to. A change concerns both of them."""
    return ownership.get_owner(training), ownership.get_requested(training)


def is_urgent(job: View) -> bool:
    """Whether a site has finished this task. Like a resident pod, it may wait for the next."""
    return is_remote(job) and job_status.is_finished(job) and not is_deleting(job)


def job_facts(job: View) -> frozenset[str]:
    """Summarize a Job's status; a change in the summary triggers a reconciliation. It is empty for
    a new Job, which thus triggers none until its status changes or it is overdue."""
    status = job.get("status") or {}
    facts = {"deleting": is_deleting(job), "over": job_status.is_finished(job)}
    if not facts["over"]:  # a Job reports its end in two conditions; only the first is a new fact
        facts |= {"suspended": job_status.is_suspended(job), "ready": job_status.is_ready(job)}
        conditions = status.get("conditions") or ()
        facts |= {f"{c['type']} {c['status']} {c.get('reason')}": True for c in conditions}
        pods = [(field, status.get(field)) for field in ("failed", "succeeded", "terminating")]
        facts |= {f"{number} {field}": bool(number) for field, number in pods}
    return frozenset(fact for fact, holds in facts.items() if holds)
