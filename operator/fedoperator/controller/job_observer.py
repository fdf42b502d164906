"""Observes all Jobs of a training, reading pods and events only where the status is not enough."""

import logging
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.kube import errors
from fedoperator.kube.async_client import AsyncKubeClient
from fedoperator.resources import job_status
from fedoperator.resources.labels import attempt_key, is_resident
from fedoperator.resources.metadata import Object
from fedoperator.rounds.observed import AttemptKey, Problem, WorkloadStatus

MAX_EVENT_LOOKUPS = 20
"""Jobs whose events are read in one reconciliation. If they all wait for the same reason, the
remaining Jobs are assumed to share it."""

log = logging.getLogger(__name__)


async def observe(
    cluster: AsyncKubeClient,
    training: Training,
    rounds: Sequence[FederatedRound],
    jobs: Sequence[Object],
    now: datetime,
) -> tuple[tuple[WorkloadStatus, ...], datetime | None]:
    """Return each Job's state, and when the next pod counts as lost, which no event reports."""
    uids = set(_jobs_needing_pods(rounds, jobs, now))
    pods = await list_pods(cluster, training, uids) if uids else {}
    workloads: list[WorkloadStatus] = []
    problems: list[Problem | None] = []
    for job in jobs:
        own_pods = pods.get(job["metadata"]["uid"], [])
        workload = job_status.observe(job, own_pods, now)
        if workload is None:
            continue
        if workload.uid in uids and job_status.needs_events(workload):
            if len(problems) < MAX_EVENT_LOOKUPS:
                try:
                    events = await cluster.list_job_events(job, own_pods)
                except errors.ClusterError as error:
                    # Events only explain a delay, and every further read may be as slow.
                    extra = {"namespace": training.namespace, "error": str(error)}
                    log.warning("failed to list events", extra=extra)
                    problems += [None] * MAX_EVENT_LOOKUPS
                else:
                    workload = job_status.apply_events(workload, own_pods, events)
                    problems.append(workload.problem)
            elif len(set(problems)) == 1:
                workload = replace(workload, problem=problems[0])
        workloads.append(workload)
    lost_at = job_status.next_pod_lost_at(pod for group in pods.values() for pod in group)
    return tuple(workloads), lost_at if lost_at is not None and lost_at > now else None


async def list_pods(
    cluster: AsyncKubeClient, training: Training, uids: set[str]
) -> Mapping[str, list[Object]]:
    """List the pods of several Jobs at once, and group them by the Job's uid."""
    pods: dict[str, list[Object]] = defaultdict(list)
    for pod in await cluster.list_pods(training.namespace, training.name, uids):
        for reference in pod["metadata"].get("ownerReferences") or []:
            if reference.get("controller") and reference.get("uid") in uids:
                pods[reference["uid"]].append(pod)
    return pods


def _jobs_needing_pods(
    rounds: Sequence[FederatedRound], jobs: Sequence[Object], now: datetime
) -> Iterator[str]:
    """The uids of finished or overdue Jobs whose results the rounds are still waiting for."""
    awaited = {
        AttemptKey(role, rnd.spec.round, task.name, task.attempt)
        for rnd in rounds
        for role, task in rnd.status.tasks()
        if task.is_live or task.state == "Suspended"
    }
    # A resident pod may be running another task than the one its Job was created for.
    busy = {key.resident for key in awaited}
    for job in jobs:
        key = attempt_key(job)
        is_busy = key is not None and is_resident(job) and key.resident in busy
        if (key in awaited or is_busy) and job_status.needs_pods(job, now):
            yield job["metadata"]["uid"]
