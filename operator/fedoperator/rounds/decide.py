"""The function `decide` computes what the operator writes next for a training. `decide` reads no
clock, calls no API server and has no side effects. `decide` reads the results of pods into the
rounds' records before it applies any deadline. The rounds' records alone say which pods must exist.
A crash of the operator between two writes, or an outdated list of Jobs, therefore costs only
time."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

from fedoperator.api.base import seconds, timestamp
from fedoperator.api.round import Assignment, Record
from fedoperator.api.training import Training
from fedoperator.rounds import (
    accounting,
    alone,
    assignments,
    bounds,
    budget,
    deadline,
    events,
    evidence,
    fetching,
    life,
    pinning,
    preparation,
    resident,
    summary,
)
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import OVERDUE, Child, ChildState, Identity, Observed
from fedoperator.rounds.plan import Plan
from fedoperator.rounds.workloads import Workload, workload
from fedtrain.contract import Role

KEPT_ATTEMPTS = 10
"""Number of a task's failed attempts whose Jobs and logs the operator keeps, beside the latest
attempt."""

# Each task of a training that needs pods at the moment, with the record of its round.
Live = Mapping[Identity, tuple[Record, Assignment]]


def decide(
    training: Training, records: Sequence[Record], observed: Observed, now: datetime
) -> Plan:
    """Compute what the operator writes next for a training. records: the existing FederatedRounds
    from status.round - 1 to status.round + 1. The caller must read the Jobs before the
    FederatedRounds. Outdated FederatedRounds lose finished work. With an outdated list of Jobs,
    the plan may create a Job that exists, or replace resident pods that the list lacks."""
    if training.deleting:
        return Plan(status=training.status)
    context = Context(
        training,
        resident.seen(observed),
        observed.troubles,
        timestamp(now),
        resident.carriers(training.spec, observed, timestamp(now)),
    )
    if training.status.terminal:
        return _farewell(context, observed)

    rounds = {r.spec.round: _gone_on(context, life.filled_in(context, r)) for r in records}
    number = training.status.round
    if max(rounds, default=-1) < number:
        rounds[number] = _gone_on(context, life.lost_or_first(context, rounds.get(number - 1)))
    context = replace(context, prepared=preparation.is_done(context, rounds.values()))
    while True:
        current = rounds[max(rounds)]
        previous = rounds.get(current.spec.round - 1)
        rounds[current.spec.round] = current = life.advanced(context, current)
        if previous is not None:
            # A model that may stay the training's last is evaluated now, as later reconciliations
            # no longer read its record.
            is_abandoned = current.status.phase == "Abandoned"
            is_result = is_abandoned or budget.is_over(training.spec, current)
            previous = life.measured(context, previous, is_result=is_result)
            rounds[previous.spec.round] = previous
        if not life.next_may_begin(context, rounds):
            break
        number = current.spec.round + 1
        rounds[number] = _gone_on(context, life.begun(context, number, current))
    if not context.prepared:
        rounds[max(rounds)] = preparation.asked_for(context, current, rounds.values())

    rounds = {number: evidence.explained(context, record) for number, record in rounds.items()}
    status = summary.status(context, rounds)
    if status.terminal:
        rounds = {number: life.drop_unfinished(training, r) for number, r in rounds.items()}
        # Compute the training's status again, because `drop_unfinished` has changed the rounds.
        status = summary.status(context, rounds)
    before = {record.spec.round: record for record in records}
    for number, record in rounds.items():
        record = accounting.counted(context, status, before.get(number), record)
        rounds[number] = bounds.bounded(training.spec, record)
    after = training.model_copy(update={"status": status})
    context = replace(context, training=after)
    return replace(
        _farewell(context, observed) if status.terminal else _work(context, observed, rounds),
        records=tuple(r for n, r in sorted(rounds.items()) if r != before.get(n)),
        events=events.of(training.spec, training.status, status, before, rounds),
    )


def _gone_on(context: Context, record: Record) -> Record:
    record = pinning.pin_quorum(context.training.spec, evidence.harvested(context, record))
    record = fetching.record_commit(context, record)
    status = record.status.with_work(lambda role, task: assignments.gone_on(context, role, task))
    return record.model_copy(update={"status": status})


def _work(context: Context, observed: Observed, rounds: Mapping[int, Record]) -> Plan:
    """The Jobs to create and to delete, and the tasks of resident pods, while a training runs."""
    # The next reconciliation reads only the records of the last two rounds, so tasks of earlier
    # rounds get no pods.
    latest = {number: rounds[number] for number in sorted(rounds)[-2:]}
    live = {
        Identity(role, number, task.name, task.attempt): (record, task)
        for number, record in latest.items()
        for role, task in record.status.work()
        if task.is_live
    }
    create, handed = resident.placed(_wanted(context, live), context.carriers, frozenset(live))
    timeout = context.training.spec.idle_timeout
    idle_timeout = None if timeout is None else seconds(timeout).total_seconds()
    if any(identity.role is Role.ALONE for identity in live):
        idle_timeout = alone.IDLE_SECONDS
    return Plan(
        status=context.training.status,
        create=tuple(create),
        delete=tuple(_superfluous(context, observed, live, max(rounds))),
        handed=tuple(handed),
        idle_timeout=idle_timeout,
        forget_before=_beyond_history(context.training),
        wake_at=_wake_at(context, latest, observed.heard_since),
    )


def _wanted(context: Context, live: Live) -> Iterator[tuple[Workload, bool]]:
    """The workloads that need pods, and whether each has begun. Tasks of resident pods stay in the
    result after they have begun, because the hub always gets the complete list of further tasks."""
    for identity, (record, task) in live.items():
        child, role = context.children.get(identity), identity.role
        makes_models = role in (Role.PREPARE, Role.FETCH, Role.GATHER, Role.AGGREGATE)
        if child is None and not context.prepared and not makes_models:
            continue  # the task waits for the participants' folders or for the hub of resident pods
        if child is None or (
            child.resident and resident.is_handed(context.training.spec, identity)
        ):
            asked = workload(context.training, record, role, task)
            if asked is not None:
                yield asked, child is not None


def _superfluous(context: Context, observed: Observed, live: Live, current: int) -> Iterator[Child]:
    """The Jobs to delete: unfinished Jobs whose tasks need no pods now, and old finished Jobs. If a
    user edits the trainer of a Job that has not begun, the operator replaces the Job, because the
    old Job might never begin."""
    spec, working = context.training.spec, frozenset(live)
    last: dict[tuple[Role, int, str], int] = {}
    for i in (child.identity for child in observed.children):
        last[i.role, i.round, i.participant] = max(
            last.get((i.role, i.round, i.participant), 0), i.attempt
        )
    for child in observed.children:
        i = child.identity
        _, task = live.get(i, (None, None))
        if child.deleting:
            continue
        if child.finished:
            # A later attempt begins only after the round's record has the result of the finished
            # attempt.
            newer = last[i.role, i.round, i.participant] - i.attempt
            gone = resident.latest_round(child, observed) <= current - 2 or newer > KEPT_ATTEMPTS
        elif task is not None and task.state == "Invited" and child.state is ChildState.PENDING:
            gone = resident.is_outdated(spec, child)
        else:
            gone = task is None and not child.resident
        if child.resident and not child.finished:
            gone |= resident.is_superfluous(spec, context.carriers, working, child)
        if gone:
            yield child


def _farewell(context: Context, observed: Observed) -> Plan:
    """The plan after the end of the training: idle resident pods have time to end their scripts."""
    spec, status = context.training.spec, context.training.status
    until = (status.finished_at or context.now) + resident.GOODBYE
    left = [child for child in observed.children if not child.finished and not child.deleting]
    staying = {
        child.uid
        for child in left
        if child.resident and context.now < until
        if not resident.is_superfluous(spec, context.carriers, frozenset(), child)
    }
    return Plan(
        status=status,
        delete=tuple(child for child in left if child.uid not in staying),
        over=True,
        forget_before=_beyond_history(context.training),
        wake_at=until if staying else None,
    )


def _beyond_history(training: Training) -> int | None:
    oldest = training.status.round - training.spec.history + 1
    return oldest if oldest > 0 else None


def _wake_at(
    context: Context, rounds: Mapping[int, Record], heard_since: datetime | None
) -> datetime | None:
    """The next time at which a deadline or back-off ends, so that `decide` must run even without a
    watch event."""
    spec, now = context.training.spec, context.now
    moments = [resident.settles_at(context.carriers.values(), heard_since)]
    for number, record in rounds.items():
        status = record.status
        moments += [] if spec.suspend else [status.not_before]
        for role, task in status.work():
            child = context.children.get(Identity(role, number, task.name, task.attempt))
            if not spec.suspend:
                retries_at = task.not_before if task.state == "Retrying" else None
                moments += [retries_at, deadline.due(role, task, status, spec.quorum)]
            # A pod that was ready and is not ready any more may be unable to terminate.
            stands = child is not None and child.state is ChildState.PENDING
            if task.state == "Invited" or (task.state == "Running" and stands):
                moments += [child.created_at + OVERDUE if child else None, now + OVERDUE]
    return min((moment for moment in moments if moment is not None and moment > now), default=None)
