"""`fedtrain describe NAME`: the progress of a training, its metrics, its problems, and what to
do."""

import argparse
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any

from fedoperator.api.round import FederatedRound, TaskStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.cli import parsing as common
from fedoperator.cli import table
from fedoperator.client import source
from fedoperator.common import escape
from fedoperator.local import console
from fedoperator.report import baselines_table
from fedoperator.rounds import abandonment, anomalies, privacy_budget, quarantine
from fedoperator.runtime.run_directory import NAMESPACE
from fedtrain.contract import Role

_MAX_ROUNDS = 10
_MAX_BUDGETS = 10
"""Maximum number of participants whose privacy budget `describe` shows."""
_MAX_EVENTS = 10
_MAX_ABANDONED = 3


def add_parser(commands: common.Commands) -> None:
    describe = common.add_command(
        commands,
        "describe",
        help="show the state of a training and its problems",
        description=(
            "Show how far a training is, its metrics, why it does not go on, and what to do about "
            "it."
        ),
    )
    common.add_training_name(describe)
    common.add_cluster_flags(describe)
    common.add_output_flag(describe)
    describe.add_argument(
        "--all", action="store_true", help=f"all rounds, not only the last {_MAX_ROUNDS}"
    )
    describe.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    found = source.resolve(options.name, options)
    training = found.get_training()
    records, events = found.list_rounds(training), found.list_events()
    if options.output == "json":
        common.print_json(to_json(training, records, events))
        return 0
    interrupted = not (found.is_active or training.status.terminal)
    for line in summarize(training, records, found.location, options.name, interrupted):
        print(escape.line(line))
    shown = [r for r in records if r.spec.round > 0][0 if options.all else -_MAX_ROUNDS :]
    if shown:
        print()
        table.print_table(_ROUND_HEADERS, [_round_row(record) for record in shown])
    _print_baselines(training)
    lost = [*list_dropouts(shown), *list_failed_evaluations(shown)]
    if lost:
        print()
        table.print_table(("round", "without", "reason", "message"), lost)
    waits = [] if training.status.terminal else list(list_waiting(records))
    if waits:
        print()
        table.print_table(("round", "waits", "reason", "message"), waits)
    if training.status.conditions:
        print()
        rows = [(c.type, c.status, c.reason, c.message) for c in training.status.conditions]
        table.print_table(("condition", "status", "reason", "message"), rows)
    if events:
        print()
        event_rows = [
            (
                e.get("lastTimestamp") or "",
                e.get("type", ""),
                e.get("reason", ""),
                e.get("message") or "",
            )
            for e in events[-_MAX_EVENTS:]
        ]
        table.print_table(("when", "type", "event", "message"), event_rows)
    return 0


def _print_baselines(training: Training) -> None:
    found = baselines_table.tabulate(training, baselines_table.TERMINAL_ROWS)
    if found is None:
        return
    print(f"\n{found.title}:")
    if found.rows:
        table.print_table(found.headers, found.rows)
    for note in found.notes:
        print(escape.line(note))


def summarize(
    training: Training, records: Sequence[FederatedRound], where: str, given: str, interrupted: bool
) -> Iterator[str]:
    """Sentences that describe the state of a training. given: the training's name as the user typed
    it. interrupted: whether `fedtrain run` has ended although the training is not over."""
    status = training.status
    state = (
        f"interrupted in the phase {_describe_phase(training)}"
        if interrupted
        else _describe_phase(training)
    )
    yield f"{training.name} {where} is {state}"
    yield _describe_progress(training)
    if status.base is not None:
        yield f"The base model is {status.base.hub} at commit {status.base.commit}."
    model = status.global_model
    if status.metrics:
        of = f" of round {status.evaluated_round}" if status.evaluated_round is not None else ""
        yield f"The global model{of} has {', '.join(console.format_metrics(status.metrics))}."
    if status.best is not None and status.best.round != status.evaluated_round:
        value = f"{status.best.metric} {status.best.value:.4g}"
        yield f"The best model is that of round {status.best.round}, with {value}."
    causes = [(r.spec.round, r.status.abandoned) for r in records if r.status.abandoned]
    for number, cause in causes[-_MAX_ABANDONED:]:
        yield f"Round {number} was abandoned: {cause.reason}: {cause.message}."
    if records:
        yield from _describe_budget(training.spec, records[-1])
    if model is not None:
        yield f"The model is {model.path} on the exchange, {model.digest}."
    if status.reason and status.phase != "Succeeded":
        yield f"Why it does not go on: {status.reason}: {status.message}"
    counts = status.participants
    if interrupted:
        yield f"No `fedtrain run` uses {given} now."
    elif records and any(task.is_open for task in records[-1].status.alone):
        tasks = records[-1].status.alone
        done = sum(not task.is_open for task in tasks)
        yield f"The participants train alone, as a baseline: {done} of {len(tasks)} are done."
    elif counts.invited and not status.terminal:
        parts = [f"{counts.invited} invited", f"{counts.running} running"]
        parts += [f"{counts.reported} reported", f"{counts.failed} failed"]
        yield f"In round {status.round}: {', '.join(parts)}."
    if (published := anomalies.find_newest(records)) is not None:
        yield from _describe_published(published)
    if records:
        out = quarantine.list_excluded(records[-1])
        if out:
            yield f"In quarantine, because they lost too many rounds: {', '.join(out)}."
    why = Counter((name, reason) for _, name, reason, _ in list_dropouts(records))
    for (name, reason), count in why.most_common(3):
        if count > 1:
            yield f"{name} was missing in {count} rounds because of {reason}."
    todo = _next_step(training, given)
    if interrupted and not todo:
        todo = f"run `fedtrain run FILE --out {given}` again; the training goes on where it stopped"
    if todo:
        yield f"What to do: {todo}"


def _describe_published(record: FederatedRound) -> Iterator[str]:
    """Sentences about the norm of a round's sealed mean, and about what is probably wrong."""
    number, measured = record.spec.round, record.status.measured
    if measured is not None and measured.mean_norm is not None and measured.norm_bound:
        share = f"{100 * measured.mean_norm / measured.norm_bound:.3g}% of the bound"
        yield f"The mean update of round {number} has norm {measured.mean_norm:.3g}, {share}."
    for _, message in anomalies.detect(record.status):
        yield f"Check round {number}: {message}."


def _describe_budget(spec: TrainingSpec, last: FederatedRound) -> Iterator[str]:
    """Sentences about the part of the privacy budget (epsilon) that each participant's patients
    have spent."""
    if spec.budget is None:
        return
    limit = f"epsilon {spec.budget.epsilon:g} at delta {spec.budget.delta:g}"
    most = sorted(privacy_budget.epsilons(spec, last).items(), key=lambda one: -one[1])
    each = ", ".join(
        f"{name} {privacy_budget.format_epsilon(spent)}" for name, spent in most[:_MAX_BUDGETS]
    )
    more = f" and {len(most) - _MAX_BUDGETS} more with less" if len(most) > _MAX_BUDGETS else ""
    yield f"Each patient has a budget of {limit}; spent so far: {each or 'nothing'}{more}."
    if spent := privacy_budget.list_spent(spec, last):
        names = ", ".join(spent)
        yield f"No later round invites {names}, whose patients have too little budget left."


def _describe_phase(training: Training) -> str:
    status = training.status
    took = _format_elapsed(status.started_at, status.finished_at)
    return f"{status.phase}{f' after {took}' if took else ''}."


def _describe_progress(training: Training) -> str:
    status, spec = training.status, training.spec
    done = f"{status.published_rounds} of at most {spec.rounds} rounds are published"
    abandoned = ", ".join(map(str, status.abandoned_rounds or ()))
    return f"{done}, by {spec.strategy.name}{f'; abandoned: {abandoned}' if abandoned else ''}."


def _next_step(training: Training, name: str) -> str:
    match training.status.phase:
        case "Suspended":
            return f"fedtrain resume {name}"
        case "Succeeded":
            return f"fedtrain models download {name} OUT"
        case "Failed":
            return f"fedtrain logs {name}, then start a new training from the last model"
        case "Blocked":
            if training.namespace == NAMESPACE:
                return "follow the message above, then run the same command again"
            return "follow the message above; the training then goes on by itself"
    return ""


_ROUND_HEADERS = ("round", "phase", "accepted", "metrics", "worst", "seconds", "missing")


def _round_row(record: FederatedRound) -> tuple[object, ...]:
    status = record.status
    spent = [p.epsilon for p in status.participants if p.epsilon is not None]
    epsilon = [f"epsilon {privacy_budget.format_epsilon(max(spent))}"] if spent else []
    metrics = "  ".join([*console.format_metrics(status.metrics), *epsilon])
    missing = [p.name for p in status.participants if p.state not in ("Accepted", "Reported")]
    over = status.phase == "Published"
    accepted = sum(p.state == "Accepted" for p in status.participants)
    count = f"{accepted}/{len(status.participants)}"
    seconds = _seconds(status.started_at, status.published_at)
    names = ", ".join(missing[:3]) + (f" and {len(missing) - 3} more" if len(missing) > 3 else "")
    return (
        record.spec.round,
        status.phase,
        count,
        metrics,
        status.worst,
        "" if seconds is None else f"{seconds:.1f}",
        names if over else "",
    )


def list_dropouts(records: Sequence[FederatedRound]) -> Iterator[tuple[int, str, str, str]]:
    """(round, participant, reason, message) of every participant whose update is missing in a
    round's model, except those that are missing only because the round was abandoned."""
    for record in records:
        for p in record.status.participants:
            if p.is_lost and p.reason != abandonment.REASON:
                yield record.spec.round, p.name, *_reason_and_message(p)


def list_failed_evaluations(
    records: Sequence[FederatedRound],
) -> Iterator[tuple[int, str, str, str]]:
    """(round, evaluator, reason, message) of every evaluation of a global model that failed."""
    for record in records:
        for e in record.status.evaluation:
            if e.is_lost:
                yield record.spec.round, f"evaluation by {e.name}", *_reason_and_message(e)


def list_waiting(records: Sequence[FederatedRound]) -> Iterator[tuple[int, str, str, str]]:
    """(round, task, reason, message) of every unfinished task that has to wait or is tried
    again."""
    for record in records[-2:]:
        for role, task in record.status.tasks():
            if task.is_open and task.reason:
                who = task.name if role is Role.TRAIN else f"{role} {task.name}".strip()
                yield record.spec.round, who, *_reason_and_message(task)


def _reason_and_message(task: TaskStatus) -> tuple[str, str]:
    """Why a task has failed or has to wait, as (reason in one word, message)."""
    return task.reason or task.state, task.message or task.last_failure


def to_json(
    training: Training, records: Sequence[FederatedRound], events: Sequence[dict[str, Any]]
) -> dict[str, Any]:
    """The training's spec, status, rounds and events, for the JSON output of `fedtrain
    describe`."""
    return {
        "name": training.name,
        "namespace": training.namespace,
        "uid": training.uid,
        "spec": training.spec.to_dict(),
        "status": training.status.to_dict(),
        "rounds": [{"spec": r.spec.to_dict(), "status": r.status.to_dict()} for r in records],
        "events": [
            {name: event.get(name) for name in ("lastTimestamp", "type", "reason", "message")}
            for event in events
        ],
    }


def _seconds(start: datetime | None, end: datetime | None) -> float | None:
    return None if start is None or end is None else (end - start).total_seconds()


def _format_elapsed(start: datetime | None, end: datetime | None) -> str:
    seconds = _seconds(start, end)
    return "" if seconds is None else str(timedelta(seconds=round(seconds)))
