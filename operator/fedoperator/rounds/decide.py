"""The function `decide` computes what the operator writes next for a training. `decide` reads no
clock, calls no API server and has no side effects. `decide` reads the results of pods into the
rounds' records before it applies any deadline. The rounds' records alone say which pods must exist.
A crash of the operator between two writes, or an outdated list of Jobs, therefore costs only
time."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

from fedoperator.api.base import parse_duration, truncate_time
from fedoperator.api.round import FederatedRound, TaskStatus
from fedoperator.api.training import Training
from fedoperator.rounds import (
    baseline_alone,
    deadline,
    events,
    job_results,
    model_fetch,
    phases,
    preparation,
    privacy_budget,
    quorum_pinning,
    resident_pods,
    size_limit,
    task_transitions,
    time_accounting,
    training_status,
)
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import (
    STARTUP_GRACE,
    AttemptKey,
    Observed,
    WorkloadState,
    WorkloadStatus,
)
from fedoperator.rounds.plan import Plan
from fedoperator.rounds.workloads import Workload, build_workload
from fedtrain.contract import Role

KEPT_ATTEMPTS = 10
"""Number of a task's failed attempts whose Jobs and logs the operator keeps, beside the latest
attempt."""

# Each task of a training that needs pods at the moment, with the record of its round.
Live = Mapping[AttemptKey, tuple[FederatedRound, TaskStatus]]


def decide(
    training: Training, stored: Sequence[FederatedRound], observed: Observed, now: datetime
) -> Plan:
    """Compute what the operator writes next for a training. records: the existing FederatedRounds
    from status.round - 1 to status.round + 1. The caller must read the Jobs before the
    FederatedRounds. Outdated FederatedRounds lose finished work. With an outdated list of Jobs,
    the plan may create a Job that exists, or replace resident pods that the list lacks."""
    if training.deleting:
        return Plan(status=training.status)
    context = Context(
        training,
        resident_pods.merge_reports(observed),
        observed.problems,
        truncate_time(now),
        resident_pods.find_jobs(training.spec, observed, truncate_time(now)),
    )
    if training.status.terminal:
        return _plan_shutdown(context, observed)

    rounds = {r.spec.round: _sync_round(context, phases.init_status(context, r)) for r in stored}
    number = training.status.round
    if max(rounds, default=-1) < number:
        rounds[number] = _sync_round(
            context, phases.create_missing_round(context, rounds.get(number - 1))
        )
    context = replace(context, prepared=preparation.is_done(context, rounds.values()))
    while True:
        current = rounds[max(rounds)]
        previous = rounds.get(current.spec.round - 1)
        rounds[current.spec.round] = current = phases.advance_round(context, current)
        if previous is not None:
            # A model that may stay the training's last is evaluated now, as later reconciliations
            # no longer read its record.
            is_abandoned = current.status.phase == "Abandoned"
            is_result = is_abandoned or privacy_budget.is_exhausted(training.spec, current)
            previous = phases.advance_evaluation(context, previous, is_result=is_result)
            rounds[previous.spec.round] = previous
        if not phases.can_begin_next(context, rounds):
            break
        number = current.spec.round + 1
        rounds[number] = _sync_round(context, phases.begin_round(context, number, current))
    if not context.prepared:
        rounds[max(rounds)] = preparation.request(context, current, rounds.values())

    rounds = {number: job_results.explain_pending(context, rnd) for number, rnd in rounds.items()}
    status = training_status.build(context, rounds)
    if status.terminal:
        rounds = {number: phases.drop_unfinished(training, r) for number, r in rounds.items()}
        # Compute the training's status again, because `drop_unfinished` has changed the rounds.
        status = training_status.build(context, rounds)
    before = {rnd.spec.round: rnd for rnd in stored}
    for number, rnd in rounds.items():
        rnd = time_accounting.record_times(context, status, before.get(number), rnd)
        rounds[number] = size_limit.truncate_round(training.spec, rnd)
    after = training.model_copy(update={"status": status})
    context = replace(context, training=after)
    return replace(
        _plan_shutdown(context, observed)
        if status.terminal
        else _plan_jobs(context, observed, rounds),
        rounds=tuple(r for n, r in sorted(rounds.items()) if r != before.get(n)),
        events=events.build_events(training.spec, training.status, status, before, rounds),
    )


def _sync_round(context: Context, rnd: FederatedRound) -> FederatedRound:
    rnd = quorum_pinning.pin_quorum(context.training.spec, job_results.collect(context, rnd))
    rnd = model_fetch.record_commit(context, rnd)
    status = rnd.status.map_tasks(
        lambda role, task: task_transitions.advance_task(context, role, task)
    )
    return rnd.model_copy(update={"status": status})


def _plan_jobs(context: Context, observed: Observed, rounds: Mapping[int, FederatedRound]) -> Plan:
    """The Jobs to create and to delete, and the tasks of resident pods, while a training runs."""
    # The next reconciliation reads only the records of the last two rounds, so tasks of earlier
    # rounds get no pods.
    latest = {number: rounds[number] for number in sorted(rounds)[-2:]}
    live = {
        AttemptKey(role, number, task.name, task.attempt): (rnd, task)
        for number, rnd in latest.items()
        for role, task in rnd.status.tasks()
        if task.is_live
    }
    create, dispatch = resident_pods.place_workloads(
        _wanted_workloads(context, live), context.resident_jobs, frozenset(live)
    )
    timeout = context.training.spec.idle_timeout
    idle_timeout = None if timeout is None else parse_duration(timeout).total_seconds()
    if any(key.role is Role.ALONE for key in live):
        idle_timeout = baseline_alone.IDLE_SECONDS
    return Plan(
        status=context.training.status,
        create=tuple(create),
        delete=tuple(_jobs_to_delete(context, observed, live, max(rounds))),
        dispatch=tuple(dispatch),
        idle_timeout=idle_timeout,
        prune_before=_oldest_kept_round(context.training),
        wake_at=_next_wake_up(context, latest, observed.reports_since),
    )


def _wanted_workloads(context: Context, live: Live) -> Iterator[tuple[Workload, bool]]:
    """The workloads that need pods, and whether each has begun. Tasks of resident pods stay in the
    result after they have begun, because the hub always gets the complete list of further tasks."""
    for key, (rnd, task) in live.items():
        job, role = context.workloads.get(key), key.role
        makes_models = role in (Role.PREPARE, Role.FETCH, Role.GATHER, Role.AGGREGATE)
        if job is None and not context.prepared and not makes_models:
            continue  # the task waits for the participants' folders or for the hub of resident pods
        if job is None or (
            job.resident and resident_pods.is_dispatched(context.training.spec, key)
        ):
            asked = build_workload(context.training, rnd, role, task)
            if asked is not None:
                yield asked, job is not None


def _jobs_to_delete(
    context: Context, observed: Observed, live: Live, current: int
) -> Iterator[WorkloadStatus]:
    """The Jobs to delete: unfinished Jobs whose tasks need no pods now, and old finished Jobs. If a
    user edits the trainer of a Job that has not begun, the operator replaces the Job, because the
    old Job might never begin."""
    spec, working = context.training.spec, frozenset(live)
    last: dict[tuple[Role, int, str], int] = {}
    for i in (job.key for job in observed.workloads):
        last[i.role, i.round, i.participant] = max(
            last.get((i.role, i.round, i.participant), 0), i.attempt
        )
    for job in observed.workloads:
        i = job.key
        _, task = live.get(i, (None, None))
        if job.deleting:
            continue
        if job.finished:
            # A later attempt begins only after the round's record has the result of the finished
            # attempt.
            newer = last[i.role, i.round, i.participant] - i.attempt
            gone = resident_pods.latest_round(job, observed) <= current - 2 or newer > KEPT_ATTEMPTS
        elif task is not None and task.state == "Invited" and job.state is WorkloadState.PENDING:
            gone = resident_pods.is_outdated(spec, job)
        else:
            gone = task is None and not job.resident
        if job.resident and not job.finished:
            gone |= resident_pods.should_delete(spec, context.resident_jobs, working, job)
        if gone:
            yield job


def _plan_shutdown(context: Context, observed: Observed) -> Plan:
    """The plan after the end of the training: idle resident pods have time to end their scripts."""
    spec, status = context.training.spec, context.training.status
    until = (status.finished_at or context.now) + resident_pods.SHUTDOWN_GRACE
    left = [job for job in observed.workloads if not job.finished and not job.deleting]
    staying = {
        job.uid
        for job in left
        if job.resident and context.now < until
        if not resident_pods.should_delete(spec, context.resident_jobs, frozenset(), job)
    }
    return Plan(
        status=status,
        delete=tuple(job for job in left if job.uid not in staying),
        shutdown=True,
        prune_before=_oldest_kept_round(context.training),
        wake_at=until if staying else None,
    )


def _oldest_kept_round(training: Training) -> int | None:
    oldest = training.status.round - training.spec.history + 1
    return oldest if oldest > 0 else None


def _next_wake_up(
    context: Context, rounds: Mapping[int, FederatedRound], reports_since: datetime | None
) -> datetime | None:
    """The next time at which a deadline or back-off ends, so that `decide` must run even without a
    watch event."""
    spec, now = context.training.spec, context.now
    moments = [resident_pods.reconnect_deadline(context.resident_jobs.values(), reports_since)]
    for number, rnd in rounds.items():
        status = rnd.status
        moments += [] if spec.suspend else [status.not_before]
        for role, task in status.tasks():
            job = context.workloads.get(AttemptKey(role, number, task.name, task.attempt))
            if not spec.suspend:
                retries_at = task.not_before if task.state == "Retrying" else None
                moments += [retries_at, deadline.due_at(role, task, status, spec.quorum)]
            # A pod that was ready and is not ready any more may be unable to terminate.
            stands = job is not None and job.state is WorkloadState.PENDING
            if task.state == "Invited" or (task.state == "Running" and stands):
                moments += [job.created_at + STARTUP_GRACE if job else None, now + STARTUP_GRACE]
    return min((moment for moment in moments if moment is not None and moment > now), default=None)
