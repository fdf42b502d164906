"""Checks that the Job of resident pods is gone before the operator replaces the pods.

An outdated list of Jobs may lack a Job that an earlier operator has created. The API server would
accept the replacement, because each Job of resident pods is named after its own first task. So the
operator reads the missing Job by name, which the API server answers from etcd and not from a cache.
"""

from collections.abc import Sequence

from fedoperator import errors
from fedoperator.api.round import Record
from fedoperator.api.training import Training
from fedoperator.cluster.api import Object
from fedoperator.cluster.client import Kubernetes, is_owned
from fedoperator.objects.labels import TRAINING_LABEL
from fedoperator.rounds import resident
from fedoperator.rounds.observed import Identity, Observed
from fedoperator.rounds.plan import Plan
from fedoperator.rounds.workloads import workload_name


def names(
    training: Training, records: Sequence[Record], observed: Observed, plan: Plan
) -> set[str]:
    """The names that the missing Jobs may have, if the plan replaces resident pods or the hub."""
    replaced = {workload.identity.participant for workload in plan.create if workload.stays}
    alive = (c for c in observed.children if c.resident and not c.finished and not c.deleting)
    if plan.records and not any(child.identity.participant == resident.HUB for child in alive):
        replaced.add(resident.HUB)
    if training.spec.pods != "Resident" or not replaced:
        return set()
    tasks = {report.identity for report in observed.reports} | {
        Identity(role, record.spec.round, task.name, task.attempt)
        for record in records
        for role, task in record.status.work()
    }
    # A task that a listed Job has done is not the first task of a missing Job.
    listed = {child.uid for child in observed.children}
    tasks -= {report.identity for report in observed.reports if report.carrier in listed}
    # The API server refuses a second Job of the same name.
    tasks -= {workload.identity for workload in plan.create}
    return {
        workload_name(training.name, task)
        for task in tasks
        if task.participant in replaced and resident.stays(training.spec, task)
    }


async def confirm_gone(
    cluster: Kubernetes, training: Training, listed: Sequence[Object], wanted: set[str]
) -> set[str]:
    """Read each Job named in `wanted` that the list `listed` lacks, and return these names. Raises
    Conflict if a current list would have one of these Jobs."""
    missing = wanted - {job["metadata"]["name"] for job in listed}
    for name in sorted(missing):
        job = await cluster.object("Job", training.namespace, name)
        if job is None or not is_owned(job, training.uid):
            continue
        if (job["metadata"].get("labels") or {}).get(TRAINING_LABEL) == training.name:
            raise errors.Conflict(f"the list of Jobs is outdated: it lacks the Job {name}")
    return missing
