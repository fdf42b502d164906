"""Begins rounds, and moves them through their phases: Preparing, Initialising or Training,
Aggregating, Published. Sealed rounds also have the phases Gathering and Opening, and may end as
Abandoned."""

from collections.abc import Mapping
from functools import partial

from fedoperator.api.round import Assignment, Candidate, Record, RoundSpec, RoundStatus, record_name
from fedoperator.api.training import Training
from fedoperator.rounds import (
    abandonment,
    alone,
    bounds,
    budget,
    deadline,
    evaluation,
    evidence,
    missed,
    openings,
    personalization,
    preparation,
    quarantine,
    quorum,
    results,
    retry,
    selection,
    spread,
    stop,
    summary,
)
from fedoperator.rounds.context import Context
from fedoperator.rounds.quorum import Standing
from fedtrain import contract
from fedtrain.contract import Role


def begun(context: Context, number: int, before: Record | None = None) -> Record:
    """The record of a new round. before: the record of the previous round, if known."""
    spec, past = context.training.spec, quarantine.past(context.training.spec, before)
    invited: tuple[str, ...] = (spec.participants[0].name,)
    spent, names = budget.spent(spec, before), [p.name for p in spec.participants]
    if number > 0:
        invited = selection.select(
            [name for name in names if name not in spent] or names,
            spec.selection,
            number,
            at_least=spec.quorum.minimum,
            quarantined=past.quarantined,
        )
    record = Record(
        name=record_name(context.training.name, number),
        spec=RoundSpec(
            training=context.training.name,
            round=number,
            generation=context.training.generation,
            invited=list(invited),
            losing=dict(past.losing),
            quarantined=dict(past.quarantined),
            epsilon=budget.epsilons(spec, before),
            spent=spent,
        ),
    )
    return filled_in(context, record)


def lost_or_first(context: Context, before: Record | None) -> Record:
    """Make the record of a round that has none: the first round, or a round whose record was
    deleted. If the round's model is published already, the record has only this model."""
    status = context.training.status
    record, model = begun(context, status.round, before), status.global_model
    if model is None or model.round < status.round:
        return record
    record = record.with_status(phase="Published", published_at=context.now, global_model=model)
    return record.with_status(participants=[], aggregation=None)


def filled_in(context: Context, record: Record) -> Record:
    """Give a round's record its first status, if the operator has not written a status yet."""
    if record.status.started_at is not None:
        return record
    number = record.spec.round
    return record.with_status(
        started_at=context.now,
        participants=[Assignment(name=name) for name in record.spec.invited if number > 0],
        prepare=preparation.forgotten(context, Role.PREPARE, number),
        aggregation=preparation.forgotten(context, Role.AGGREGATE, number),
    )


def next_may_begin(context: Context, rounds: Mapping[int, Record]) -> bool:
    """Whether the round after the newest one may begin. The evaluation of a global model may
    overlap one later round, but not two."""
    training, current = context.training, rounds[max(rounds)]
    waits = training.spec.suspend or not context.prepared
    if not current.status.is_over or waits or stop.is_last(training, current):
        return False
    if abandonment.find_failure(training, rounds) is not None:
        return False
    previous = rounds.get(current.spec.round - 1)
    awaited = [previous, current if training.spec.stop is not None else None]
    return not any(
        evaluation.outstanding(training, record.spec.round, record.status.evaluation)
        for record in awaited
        if record is not None and record.status.phase != "Abandoned"
    )


def advanced(context: Context, record: Record) -> Record:
    """End all phases of a round that can end now."""
    steps = {
        "Preparing": _preparing,
        "Initialising": _initialising,
        "Training": _training,
        "Opening": _opening,
    }
    while record.status.phase in steps:
        before = record.status.phase
        status = steps[before](context, record)
        record = record.model_copy(update={"status": status})
        if status.phase == before:
            break
    return measured(context, record)


def _preparing(context: Context, record: Record) -> RoundStatus:
    phase = "Training" if record.spec.round else "Initialising"
    return record.status.model_copy(update={"phase": phase} if context.prepared else {})


def _initialising(context: Context, record: Record) -> RoundStatus:
    status, spec = record.status, context.training.spec
    # If spec.model names no claim, the first participant's script makes the initial model.
    name = "" if spec.model.claim_name is not None else spec.participants[0].name
    init = status.init or Assignment(name=name)
    if init.state == "Reported":
        folder = contract.global_folder(record.spec.round, init.attempt)
        said = spec.model.base.digest if spec.model.base is not None else None
        base = init.base_model or said
        model = evidence.global_model(context.training, 0, folder, init.digest, base_model=base)
        update = {"phase": "Published", "published_at": context.now, "global_model": model}
        return status.model_copy(update=update)
    if spec.suspend:
        return status
    # If the first participant changed, the new one makes the initial model, unless the old one
    # already runs.
    if init.name != name and (init.state != "Running" or spec.participant(init.name) is None):
        init = retry.invited_again(init).model_copy(update={"name": name})
    return status.model_copy(update={"init": init})


def _training(context: Context, record: Record) -> RoundStatus:
    spec = context.training.spec
    if budget.is_over(spec, record):
        return budget.given_up(record.status)
    status = deadline.applied(context, record.status)
    stands = quorum.standing(status.participants, spec.quorum)
    if stands is Standing.MISSED:
        return missed.invited_others(context, record.model_copy(update={"status": status}))
    update: dict[str, object] = {"not_before": None}
    if stands is Standing.CLOSED and not spec.suspend:
        reported = {p.name: p.attempt for p in status.participants if p.state == "Reported"}
        phase, task = ("Gathering", "gathering") if spec.key_holders else _AGGREGATION
        last = getattr(status, task)
        update |= {
            "phase": phase,
            "candidates": [Candidate(name=n, attempt=a) for n, a in sorted(reported.items())],
            task: Assignment() if last is None else retry.next_attempt(last),
        }
    return status.model_copy(update=update)


_AGGREGATION = "Aggregating", "aggregation"


def _opening(context: Context, record: Record) -> RoundStatus:
    status = deadline.applied(context, record.status)
    return openings.advanced(context, record.model_copy(update={"status": status}))


def measured(context: Context, record: Record, *, is_result: bool = False) -> Record:
    """Begin a published round's evaluation, fine-tuning and baseline Alone if they are due.
    is_result: whether the round's model is the training's result, as in `evaluation.is_due`."""
    if record.status.phase != "Published":
        return record
    # Shorten the round's record first, so that every reconciliation computes the means of the same
    # metrics.
    record = bounds.bounded(context.training.spec, record)
    evaluate = partial(evaluation.begun, is_result=is_result)
    for begin in (evaluate, personalization.begun, alone.begin):
        record = begin(context.training, record)
        record = record.model_copy(update={"status": deadline.applied(context, record.status)})
        record = _summed_up(context.training, record)
    return record


def _summed_up(training: Training, record: Record) -> Record:
    """Add the mean results of the evaluation and of the fine-tuning to the round's record, once
    each is over."""
    spec, status = training.spec, record.status
    done = not any(task.is_open for task in status.evaluation)
    tuned = status.personalization
    over = bool(tuned) and not any(task.is_open for task in tuned)
    metrics = status.metrics or (results.mean(spec, status.evaluation) if done else {})
    score = summary.score(training, metrics)
    return record.with_status(
        metrics=metrics,
        spread=status.spread or (spread.of(spec, status.evaluation) if done else {}),
        accepted=summary.accepted(status.participants),
        shares=summary.shares(status.participants),
        score=score,
        worst=spread.worst(spec, score, status.evaluation),
        personalized=spread.personalized(spec, tuned) if over else {},
    )


def drop_unfinished(training: Training, record: Record) -> Record:
    """Drop all unfinished tasks of a round after the end of the training."""

    def ended(_: Role, task: Assignment) -> Assignment:
        over = (quorum.TRAINING_OVER, "the training is over")
        return task.becomes("Dropped", *over) if task.is_open else task

    record = record.with_status(evaluating_since=None, personalizing_since=None, alone_since=None)
    record = record.model_copy(update={"status": record.status.with_work(ended)})
    return _summed_up(training, record) if record.status.phase == "Published" else record
