"""Decides which watch events make the operator reconcile a training."""

from collections.abc import Mapping
from typing import Any

from fedoperator.resources import job_status


def needs_reconcile(training: Mapping[str, Any]) -> bool:
    """Whether the operator must reconcile a changed training.

    A change of only the status, labels or annotations is no news: the operator itself writes the
    status, and reads neither labels nor annotations."""
    meta, status = training["metadata"], training.get("status") or {}
    known = status.get("observedGeneration") == meta.get("generation")
    return not known or "deletionTimestamp" in meta


def job_facts(job: Mapping[str, Any]) -> frozenset[str]:
    """The facts in a Job's status; a new fact makes the operator reconcile the training.

    A new Job has no facts, so it causes no reconciliation until its status changes or the Job is
    overdue."""
    status = job.get("status") or {}
    facts = {
        "deleting": "deletionTimestamp" in job["metadata"],
        "over": job_status.is_finished(job),
    }
    if not facts["over"]:  # a Job reports its end in two conditions; only the first is a new fact
        facts |= {"suspended": job_status.is_suspended(job), "ready": job_status.is_ready(job)}
        conditions = [
            (c["type"], c["status"], c.get("reason")) for c in status.get("conditions") or ()
        ]
        facts |= {" ".join(map(str, condition)): True for condition in conditions}
        pods = [(field, status.get(field)) for field in ("failed", "succeeded", "terminating")]
        facts |= {f"{number} {field}": bool(number) for field, number in pods}
    return frozenset(fact for fact, holds in facts.items() if holds)
