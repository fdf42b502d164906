"""Detects a stale list of Jobs before the operator replaces resident pods or the hub.

A stale list may lack a Job that the previous leader created. The API server would accept its
replacement, because a resident Job is named after its own first task. So such Jobs are read by
name, which the API server serves from etcd rather than from its cache.
"""

import asyncio
import itertools
from collections.abc import Iterator, Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.controller.commit import MAX_CONCURRENT_REQUESTS
from fedoperator.kube import errors
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.resources.labels import TRAINING_LABEL
from fedoperator.resources.metadata import Object, get_label, is_owned
from fedoperator.rounds.jobs import resident_pods
from fedoperator.rounds.observed import HUB, AttemptKey, Observed, WorkloadStatus
from fedoperator.rounds.plan import Plan
from fedoperator.rounds.workloads import workload_name
from fedtrain.contract import Role

MAX_HUB_ATTEMPTS = 10
"""Number of the latest attempts at the task `prepare` after which the hub's Job may be named."""


def jobs_to_read(
    training: Training, rounds: Sequence[FederatedRound], observed: Observed, plan: Plan
) -> set[str]:
    """The names of the Jobs whose resident pods the plan may replace by mistake."""
    if not training.spec.has_hub:
        return set()
    # A hub that is not ready in the list has no reports, so the plan may delete its Job.
    names = {job.name for job in plan.delete if _is_live_hub(job)}
    replaced = {workload.key.resident for workload in plan.create if workload.resident}
    # Without a hub, the plan first writes a new task `prepare` into a round.
    if plan.rounds and not any(map(_is_live_hub, observed.workloads)):
        replaced.add(HUB)
    if not replaced:
        return names
    tasks = {report.key for report in observed.reports} | set(_latest_attempts(rounds))
    # Skip tasks that a listed Job has done.
    uids = {job.uid for job in observed.workloads}
    tasks -= {job.key for job in observed.workloads}
    tasks -= {report.key for report in observed.reports if report.job_uid in uids}
    # Skip the new Jobs, because the API server refuses a second Job of the same name.
    tasks -= {workload.key for workload in plan.create}
    return names | {
        workload_name(training.name, task)
        for task in tasks
        if task.resident in replaced and resident_pods.is_resident(training.spec, task)
    }


async def check(
    cluster: AsyncKubeClient,
    training: Training,
    listed: Sequence[Object],
    names: set[str],
    missing: set[str],
) -> None:
    """Raise Conflict if one of the Jobs `names` is newer than `listed`. Names without a Job are
    added to `missing` and skipped from then on."""
    versions = {job["metadata"]["name"]: job["metadata"]["resourceVersion"] for job in listed}
    unread = sorted(names - (missing - set(versions)))
    for batch in itertools.batched(unread, MAX_CONCURRENT_REQUESTS, strict=False):
        reads = (cluster.get_object("Job", training.namespace, name) for name in batch)
        for name, job in zip(batch, await asyncio.gather(*reads), strict=True):
            if job is None or not _belongs_to(job, training):
                missing.add(name)
            elif job["metadata"]["resourceVersion"] != versions.get(name):
                raise errors.Conflict(f"the Job {name} is newer than the list of Jobs")


def _is_live_hub(job: WorkloadStatus) -> bool:
    is_hub = job.resident and job.key.participant == HUB
    return is_hub and not job.finished and not job.deleting


def _latest_attempts(rounds: Sequence[FederatedRound]) -> Iterator[AttemptKey]:
    """The latest attempt at each task, and earlier attempts at the task `prepare`. For the earlier
    attempts of participants, the operator has the hub's reports."""
    for rnd in rounds:
        for role, task in rnd.status.tasks():
            count = MAX_HUB_ATTEMPTS if role is Role.PREPARE else 1
            for attempt in range(1, task.attempt + 1)[-count:]:
                yield AttemptKey(role, rnd.spec.round, task.name, attempt)


def _belongs_to(job: Object, training: Training) -> bool:
    """Whether a current list of the training's Jobs would have the Job."""
    return get_label(job, TRAINING_LABEL) == training.name and is_owned(job, training.uid)
