"""Deletes finished Jobs earlier than usual: for their disks, under a quota, or some time after the
training."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta

from fedoperator.api.round import Rounds
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.jobs import kept_failures, resident_pods
from fedoperator.rounds.observed import AttemptKey, Observed, WorkloadStatus
from fedoperator.rounds.plan import Plan


def free_disks(spec: TrainingSpec, observed: Observed, rounds: Rounds, plan: Plan) -> Plan:
    """Also delete the Jobs with a temporary disk whose results are recorded. A participant's last
    failure stays for its log, until the participant has succeeded."""
    ended = [job for job in _list_finished(observed, plan) if job.has_disk]
    if not ended:
        return plan
    kept = kept_failures.select(spec, observed.workloads)
    spare = []
    for job in ended:
        is_recorded = plan.status.terminal or _is_recorded(job.key, rounds)
        if is_recorded and (job.key not in kept or _has_succeeded_since(job, rounds)):
            spare.append(job)
    return replace(plan, delete=(*plan.delete, *spare))


def _has_succeeded_since(job: WorkloadStatus, rounds: Rounds) -> bool:
    """Whether the participant has succeeded in the Job's round or a later one, and has no task that
    is failing now. A resident Job is named after its first task, which may be long past."""
    for number in sorted(rounds, reverse=True):
        if number < job.key.round:
            break
        tasks = [one for _, one in rounds[number].status.tasks() if one.name == job.key.participant]
        others = [task for task in tasks if task.state not in ("Reported", "Accepted")]
        if any(task.last_failure for task in others):
            return False
        if len(others) < len(tasks):
            return True
    return False


def make_room(spec: TrainingSpec, observed: Observed, rounds: Rounds, plan: Plan) -> Plan:
    """If a quota on the number of Jobs or pods holds up a task, also delete the Jobs whose results
    are recorded, except for the logs of the last failures."""
    problems = [*observed.problems.values(), *(job.problem for job in observed.workloads)]
    if plan.status.terminal or not any(one and one.exceeds_count for one in problems):
        return plan
    kept = resident_pods.last_site_tasks(spec, observed.workloads)
    kept |= kept_failures.select(spec, observed.workloads)
    spare = (job for job in _list_finished(observed, plan) if job.key not in kept)
    recorded = [job for job in spare if _is_recorded(job.key, rounds)]
    return replace(plan, delete=(*plan.delete, *recorded))


def expire(observed: Observed, plan: Plan, retention: timedelta | None, now: datetime) -> Plan:
    """Also delete all Jobs of a training that finished at least `retention` ago."""
    finished_at = plan.status.finished_at
    if retention is None or finished_at is None or not plan.status.terminal:
        return plan
    due = finished_at + retention
    if now < due:
        return replace(plan, wake_at=min(due, plan.wake_at or due))
    return replace(plan, delete=(*plan.delete, *_list_finished(observed, plan)))


def _list_finished(observed: Observed, plan: Plan) -> Iterator[WorkloadStatus]:
    """The finished Jobs that would stay."""
    deleted = {job.uid for job in plan.delete}
    for job in observed.workloads:
        if job.finished and not job.deleting and job.uid not in deleted:
            yield job


def _is_recorded(key: AttemptKey, rounds: Rounds) -> bool:
    """Whether the rounds have the attempt's result. They may be older than the Job, if another
    replica has held the lease in the meantime."""
    rnd = rounds.get(key.round)
    if rnd is None:
        return key.round < min(rounds)
    for role, task in rnd.status.tasks():
        if (role, task.name) == (key.role, key.participant):
            is_awaited = task.is_live or task.state == "Suspended"
            return key.attempt < task.attempt or (key.attempt == task.attempt and not is_awaited)
    return rnd.status.is_over and not key.role.traits.runs_script
