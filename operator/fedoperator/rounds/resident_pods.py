"""Gives tasks to resident pods, which stay between rounds, and decides when the operator deletes
the pods. The code calls a Job whose pods stay between rounds a *carrier*. The Job of resident pods
is named after its first task, and the hub sends the pods further tasks. The operator treats the
hub's reports on the tasks of resident pods like the conditions of a Job. The operator deletes the
Job of resident pods if its unfinished task needs no pods any more. If the trainer was edited or the
Job is old, the operator replaces idle resident pods when there is a new task. The hub is a resident
pod, too: its first task was the task `prepare`. The hub itself aggregates the updates, unless
aggregation.shards divides the aggregation between several pods."""

import hashlib
import json
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from fedoperator.api.base import Model
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.observed import (
    AttemptKey,
    HubReport,
    Observed,
    WorkloadState,
    WorkloadStatus,
)
from fedoperator.rounds.workloads import JOB_TIME_LIMIT, Workload
from fedtrain.contract import Role

HUB = ""
"""The hub's key in a mapping of Jobs; the other keys are names of participants."""

RECONNECT_WINDOW = timedelta(seconds=30)
"""Time in which all resident pods connect to a new hub and report again."""

SHUTDOWN_GRACE = timedelta(seconds=60)
"""Time from a training's end until the operator deletes its resident pods."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ResidentJob:
    """A Job whose pods stay between rounds. busy: the Job's current task, if known. idle: whether
    all tasks of the Job are known to be over. worn: whether the Job gets no further task. expired:
    whether the hub told the idle pods to stop, and they still run 60 s later."""

    job: WorkloadStatus
    busy: AttemptKey | None
    idle: bool
    retiring: bool
    expired: bool

    def is_usable(self, live: frozenset[AttemptKey]) -> bool:
        """Whether the Job's current task still needs pods, or the Job can get another task."""
        return self.busy in live if self.busy is not None else not (self.idle and self.retiring)


def is_resident(spec: TrainingSpec, key: AttemptKey) -> bool:
    """Whether the pods that do a task stay afterwards and do further tasks. The pod that makes the
    initial model ends after this task, because this pod may write to the folder of global models.
    Pods that share an aggregation end after the aggregation. The pods at a site end after each
    task, as they cannot reach the hub of resident pods."""
    if spec.pods != "Resident" or spec.site_for(key.participant) is not None:
        return False
    return key.role in (Role.PREPARE, Role.TRAIN, Role.EVALUATE, Role.PERSONALIZE)


def hash_spec(spec: TrainingSpec, key: AttemptKey) -> str:
    """A digest of the fields of the spec from which the pods for a task are made. The digest
    ignores defaults, so the operator does not replace pods because a later version of the API has a
    new field."""
    party = spec.party(key.participant)
    parts: list[Model | None] = [spec.scheduling]
    if party is not None:
        parts += [spec.trainer_for(party), party.data, party.scratch, party.base]
    elif key.role is Role.AGGREGATE:
        parts += [spec.aggregation]
    else:
        parts += [spec.aggregation.resources]
    plain: list[object] = [
        part and part.model_dump(mode="json", by_alias=True, exclude_defaults=True)
        for part in parts
    ]
    if party is not None and party.site is not None:
        plain.append(party.site)
    if party is not None and party.identity is not None:
        plain.append(party.identity.secret_name)
    return hashlib.sha256(json.dumps(plain, sort_keys=True).encode()).hexdigest()[:16]


def is_outdated(spec: TrainingSpec, job: WorkloadStatus) -> bool:
    """Whether fields of the spec that a Job's pods depend on were edited since the Job was made."""
    return job.spec_hash not in ("", hash_spec(spec, job.key))


def is_dispatched(spec: TrainingSpec, key: AttemptKey) -> bool:
    """Whether resident pods do a task, which then needs no pods of its own."""
    if spec.pods != "Resident":
        return False
    return is_resident(spec, key) or (key.role is Role.AGGREGATE and spec.aggregation.shards == 1)


def merge_reports(observed: Observed) -> dict[AttemptKey, WorkloadStatus]:
    """All tasks that have a Job or a report of the hub."""
    workloads = {child.key: child for child in observed.workloads}
    jobs = {child.uid: child for child in observed.workloads if child.resident}
    for report in observed.reports:
        job = jobs.get(report.job_uid)
        known, own = _report_to_status(report, job), workloads.get(report.key)
        # After an edit of aggregation.shards, the hub and a Job may do the same aggregation.
        if known is not None and (known.finished or own is None or not own.finished):
            workloads[report.key] = known
    return workloads


def _report_to_status(report: HubReport, job: WorkloadStatus | None) -> WorkloadStatus | None:
    """Turn a report of the hub into a `WorkloadStatus`, or None if the task's pod is gone without a
    result."""
    status = WorkloadStatus(
        key=report.key,
        name=job.name if job is not None else "",
        uid=report.job_uid,
        nodes=1,
        created_at=report.since,
        state=report.state,
        failure=report.failure,
        problem=report.problem,
        result=report.result,
        resident=True,
    )
    if report.state is WorkloadState.READY and job is not None and job.queued:
        # After an eviction, the new pods of a Job get the task of the evicted pods.
        return replace(status, state=job.state, problem=job.problem, queued=True)
    if report.state is not WorkloadState.READY or (job is not None and not job.finished):
        return status
    if job is None or job.state is not WorkloadState.FAILED:
        return None
    return replace(status, state=job.state, failure=job.failure, problem=job.problem)


def find_jobs(spec: TrainingSpec, observed: Observed, now: datetime) -> dict[str, ResidentJob]:
    """The Job of the resident pods of each participant; the newest Job if there are several."""
    found: dict[str, ResidentJob] = {}
    reports: dict[tuple[str, str], list[HubReport]] = defaultdict(list)
    for report in observed.reports:
        # A participant may report the uid of another participant's Job; ignore such a report.
        reports[report.job_uid, report.key.participant].append(report)
    settled = (
        observed.reports_since is not None and now - observed.reports_since >= RECONNECT_WINDOW
    )
    alive = [c for c in observed.workloads if c.resident and not c.finished and not c.deleting]
    for job in sorted(alive, key=lambda child: (child.created_at, child.name)):
        own = reports[job.uid, job.key.participant]
        tasks = [report.key for report in own if report.state is WorkloadState.READY]
        # If the hub has no report about a pod, the pod is still at its first task, unless the hub
        # has only just started.
        if not own and (settled or job.state is not WorkloadState.READY):
            tasks = [job.key]
        found[job.key.participant] = ResidentJob(
            job=job,
            busy=tasks[-1] if tasks else None,
            idle=bool(own) and not tasks,
            # A Job gets new tasks only in the first half of its time limit, BACKSTOP, so each task
            # has at least the second half.
            retiring=is_outdated(spec, job) or now - job.created_at > JOB_TIME_LIMIT / 2,
            expired=any(report.expired for report in own),
        )
    return found


def reconnect_deadline(residents: Iterable[ResidentJob], since: datetime | None) -> datetime | None:
    """When the operator stops waiting for pods that have not reported to a new hub. since: when the
    hub's reports became complete."""
    ready = (c for c in residents if c.job.state is WorkloadState.READY)
    unheard = any(c.busy is None and not c.idle for c in ready)
    return since + RECONNECT_WINDOW if unheard and since is not None else None


def place_workloads(
    wanted: Iterable[tuple[Workload, bool]],
    residents: Mapping[str, ResidentJob],
    live: frozenset[AttemptKey],
) -> tuple[list[Workload], list[Workload]]:
    """(the workloads that get new Jobs, the workloads that the hub sends to resident pods). wanted:
    the workloads that need pods, and whether each has begun already. If a participant has two new
    tasks, the first task gets a Job, and the Job's pods do the second task afterwards."""
    made: set[str] = set()
    own: list[Workload] = []
    dispatch: list[Workload] = []
    firsts = {c.job.key for c in residents.values()}
    for workload, known in wanted:
        spec, key = workload.training.spec, workload.key
        resident = residents.get(key.participant)
        if not is_dispatched(spec, key):
            own += [] if known else [workload]
        elif key in firsts:
            continue
        elif resident is not None and resident.is_usable(live):
            if not resident.retiring or key == resident.busy:
                dispatch.append(replace(workload, job_uid=resident.job.uid))
        elif not known and is_resident(spec, key) and key.participant not in made:
            own.append(replace(workload, resident=True))
            made.add(key.participant)
    return own, dispatch


def should_delete(
    spec: TrainingSpec,
    residents: Mapping[str, ResidentJob],
    live: frozenset[AttemptKey],
    job: WorkloadStatus,
) -> bool:
    """Whether the operator must delete the Job of resident pods."""
    who = job.key.participant
    resident = residents.get(who)
    if resident is None or resident.job.uid != job.uid or resident.expired:
        return True
    if who != HUB and spec.party(who) is None:
        return True
    # If a training is suspended during an aggregation, the hub finishes the aggregation.
    if spec.suspend and not (who == HUB and any(i.role is Role.AGGREGATE for i in live)):
        return True
    if job.queued and resident.busy != job.key:
        return True  # After an eviction, new pods would begin with the Job's first task.
    # An idle pod that may get no further task stays until its participant has a new task.
    asked = resident.busy is not None or any(who in (HUB, i.participant) for i in live)
    return asked and not resident.is_usable(live)


def latest_round(job: WorkloadStatus, observed: Observed) -> int:
    numbers = [r.key.round for r in observed.reports if r.job_uid == job.uid]
    return max([job.key.round, *numbers])
