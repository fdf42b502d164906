"""Detects an outdated list of Jobs before the operator replaces resident pods or the hub.

An outdated list may lack a Job that an earlier operator has created. The API server would accept
the replacement, because each Job of resident pods is named after its own first task. So the
operator reads Jobs by name, which the API server answers from etcd and not from a cache.
"""

import asyncio
from collections.abc import Iterator, Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.controller.commit import MAX_CONCURRENT_REQUESTS
from fedoperator.kube import errors
from fedoperator.kube.api_session import Object
from fedoperator.kube.async_client import AsyncKubeClient, is_owned, training_label
from fedoperator.rounds import resident_pods
from fedoperator.rounds.observed import AttemptKey, Observed, WorkloadStatus
from fedoperator.rounds.plan import Plan
from fedoperator.rounds.workloads import workload_name
from fedtrain.contract import Role

MAX_HUB_ATTEMPTS = 10
"""Number of the latest attempts at the task `prepare` after which the hub's Job may be named."""


def jobs_to_read(
    training: Training, records: Sequence[FederatedRound], observed: Observed, plan: Plan
) -> set[str]:
    """The names of the Jobs whose resident pods the plan may replace by mistake."""
    if training.spec.pods != "Resident":
        return set()
    # A hub that is not ready in the list has no reports, so the plan may delete its Job.
    names = {child.name for child in plan.delete if _is_live_hub(child)}
    replaced = {workload.key.participant for workload in plan.create if workload.resident}
    # Without a hub, the plan first writes a new task `prepare` into a record.
    if plan.rounds and not any(map(_is_live_hub, observed.workloads)):
        replaced.add(resident_pods.HUB)
    if not replaced:
        return names
    tasks = {report.key for report in observed.reports} | set(_latest_attempts(records))
    # Skip tasks that a listed Job has done.
    uids = {child.uid for child in observed.workloads}
    tasks -= {child.key for child in observed.workloads}
    tasks -= {report.key for report in observed.reports if report.job_uid in uids}
    # Skip the new Jobs, because the API server refuses a second Job of the same name.
    tasks -= {workload.key for workload in plan.create}
    return names | {
        workload_name(training.name, task)
        for task in tasks
        if task.participant in replaced and resident_pods.is_resident(training.spec, task)
    }


async def check(
    cluster: AsyncKubeClient,
    training: Training,
    listed: Sequence[Object],
    names: set[str],
    missing: set[str],
) -> None:
    """Read the Jobs `names`, and raise Conflict if one of them is newer than the list `listed`.

    gone: names under which the training has no Job. The function skips them, and adds new ones.
    """
    versions = {job["metadata"]["name"]: job["metadata"]["resourceVersion"] for job in listed}
    unread = sorted(names - (missing - set(versions)))
    for start in range(0, len(unread), MAX_CONCURRENT_REQUESTS):
        batch = unread[start : start + MAX_CONCURRENT_REQUESTS]
        jobs = await asyncio.gather(
            *(cluster.get_object("Job", training.namespace, n) for n in batch)
        )
        for name, job in zip(batch, jobs, strict=True):
            if job is None or not _belongs_to(job, training):
                missing.add(name)
            elif job["metadata"]["resourceVersion"] != versions.get(name):
                raise errors.Conflict(f"the Job {name} is newer than the list of Jobs")


def _is_live_hub(child: WorkloadStatus) -> bool:
    is_hub = child.resident and child.key.participant == resident_pods.HUB
    return is_hub and not child.finished and not child.deleting


def _latest_attempts(records: Sequence[FederatedRound]) -> Iterator[AttemptKey]:
    """The latest attempt at each task, and earlier attempts at the task `prepare`. For the earlier
    attempts of participants, the operator has the hub's reports."""
    for record in records:
        for role, task in record.status.tasks():
            count = MAX_HUB_ATTEMPTS if role is Role.PREPARE else 1
            for attempt in range(1, task.attempt + 1)[-count:]:
                yield AttemptKey(role, record.spec.round, task.name, attempt)


def _belongs_to(job: Object, training: Training) -> bool:
    """Whether a current list of the training's Jobs would have the Job."""
    return training_label(job) == training.name and is_owned(job, training.uid)
