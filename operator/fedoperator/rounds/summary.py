"""Computes the status of a training from its rounds: progress, metrics, and why it waits."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime

from fedoperator.api.base import Condition, GlobalModel
from fedoperator.api.round import Assignment, Record, RoundStatus
from fedoperator.api.status import Counts, Phase, TrainingStatus
from fedoperator.api.training import Training
from fedoperator.rounds import (
    abandonment,
    alone,
    baselines,
    budget,
    evaluation,
    fetching,
    openings,
    personalization,
    preparation,
    quarantine,
    quorum,
    retry,
    stop,
)
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import AWAY, SIDECAR, Identity, Trouble
from fedoperator.rounds.quorum import Standing
from fedtrain.contract import Role

_PASSING = frozenset({"Disrupted", "NodeLost", "PodRejected", "ResultLost"})
"""Reasons of failures that usually do not happen again in the next attempt, and so do not block a
training."""

_FOR_ROOM = frozenset({"Queued", "Unschedulable", "FailedCreate"})
"""Reasons of pods that wait for resources, which other pods may free when they end."""

_HELD_UP = frozenset({SIDECAR, AWAY, "ConsentWithdrawn", "ExchangeFull", "ExchangeFailed"})
"""Reasons why a task that has run cannot end. A full exchange volume holds up only tasks at sites,
because the gateway cannot store their output."""

_OF = {
    Role.EVALUATE: "evaluation: ",
    Role.PERSONALIZE: "personalization: ",
    Role.ALONE: "baseline Alone (remove it from spec.evaluation.baselines to finish without it): ",
}
_NOTHING = Trouble(reason="", message="")
_SUSPENDED = Trouble(
    reason="Suspended", message="set spec.suspend to false to go on with the same round"
)

CAUSE = 250  # limit for each failure's cause, in characters, if a message has several failures


def status(context: Context, rounds: Mapping[int, Record]) -> TrainingStatus:
    """The new status of the training; equal to the old status if nothing changed."""
    training, now = context.training, context.now
    old, spec = training.status, training.spec
    current = rounds[max(rounds)]
    names = {p.name for p in spec.participants}
    out = {n: until for n, until in quarantine.left_out(current).items() if n in names}
    update: dict[str, object] = {
        "observed_generation": training.generation,
        "round": max(old.round, current.spec.round),
        "started_at": old.started_at or now,
        "base": fetching.find_base(training, rounds.values()),
        "participants": _counts(current.status.participants, len(out)),
        "quarantine": _in_quarantine(out),
        "personalized": current.status.personalized,
    }
    update |= _with_folders(training, rounds.values()) | _measured(training, rounds)
    update |= _outcomes(training, rounds)
    new = old.model_copy(update=update)
    phase, trouble = _phase(context, rounds)
    settled = sum(p.state in ("Reported", "Accepted") for p in current.status.participants)
    return new.model_copy(
        update={
            "phase": phase,
            "reason": trouble.reason[:80],
            "message": trouble.message[:2048],
            "progress": f"{new.published_rounds}/{spec.rounds}",
            "reported": f"{settled}/{len(current.status.participants)}",
            "score": score(training, new.metrics),
            "epsilon": budget.shown(spec, current) or old.epsilon,
            "finished_at": now if phase in ("Succeeded", "Failed") else None,
            "conditions": _conditions(training, phase, trouble, now),
        }
    )


def recalled(training: Training, record: Record) -> Training:
    """The training with its status rebuilt from a round's record, after somebody erased the
    status."""
    number = record.spec.round
    update = {
        "round": number,
        **_with_folders(training, [record]),
        **_measured(training, {number: record}),
        **_outcomes(training, {number: record}),
    }
    return training.model_copy(update={"status": training.status.model_copy(update=update)})


def _with_folders(training: Training, records: Iterable[Record]) -> dict[str, object]:
    """The status fields which say that all participants have folders on the exchange volume; empty
    if a folder is missing."""
    if not preparation.has_folders(training, records):
        return {}
    names = preparation.folders(training.spec)
    return {"folders": names, "prepared_generation": training.generation}


def _published(rounds: Mapping[int, Record]) -> list[Record]:
    return [r for _, r in sorted(rounds.items()) if r.status.global_model is not None]


def _newest_model(training: Training, rounds: Mapping[int, Record]) -> GlobalModel | None:
    published = _published(rounds)
    return published[-1].status.global_model if published else training.status.global_model


def _outcomes(training: Training, rounds: Mapping[int, Record]) -> dict[str, object]:
    """The status fields for the newest model, and for the rounds that made none."""
    abandoned = abandonment.list_rounds(training, rounds)
    return {"global_model": _newest_model(training, rounds), "abandoned_rounds": abandoned or None}


def _measured(training: Training, rounds: Mapping[int, Record]) -> dict[str, object]:
    """The status fields for the metrics of the last evaluated model, and for the best models."""
    best, since_best = stop.progress(training, rounds)
    kept = stop.kept(training, rounds)
    found: dict[str, object] = {"best": best, "since_best": since_best, "kept": kept}
    found["baselines"] = baselines.compare(training, rounds)
    evaluated = [r for r in _published(rounds) if r.status.metrics and r.spec.round > 0]
    # A round's record that was deleted and made again has no metrics, so keep the metrics in the
    # training's status.
    if evaluated and evaluated[-1].spec.round >= (training.status.evaluated_round or 0):
        found["evaluated_round"] = evaluated[-1].spec.round
        found["metrics"] = evaluated[-1].status.metrics
        found["spread"] = evaluated[-1].status.spread
    return found


def score(training: Training, metrics: Mapping[str, float]) -> str:
    """One metric for a column of kubectl: the metric of spec.stop, or accuracy, or the first metric
    by name."""
    wanted = training.spec.stop.metric if training.spec.stop else "accuracy"
    name = wanted if wanted in metrics else min(metrics, default="")
    return f"{name}={metrics[name]:.4g}" if name else ""


def accepted(participants: Sequence[Assignment]) -> str:
    """`2/3`: the numbers of accepted and invited participants; empty for the initial model."""
    count = sum(p.state == "Accepted" for p in participants)
    return f"{count}/{len(participants)}" if participants else ""


def shares(participants: Sequence[Assignment]) -> str:
    """`north 159 (0.249), south 479 (0.751)`: samples and shares, in at most 250 characters."""
    parts = [
        f"{p.name} {p.samples if p.samples is not None else '?'} ({p.weight:.3f})"
        for p in participants
        if p.state == "Accepted" and p.weight is not None
    ]
    return _fitting(parts)


def _in_quarantine(left_out: Mapping[str, int]) -> str:
    """`north up to round 8`: the participants in quarantine, in at most 250 characters."""
    return _fitting([f"{name} up to round {until}" for name, until in left_out.items()])


def _fitting(parts: Sequence[str]) -> str:
    text = ", ".join(parts)
    return text if len(text) <= 250 else text[:247].rpartition(",")[0] + " ..."


def _counts(participants: Sequence[Assignment], quarantined: int) -> Counts:
    states = [p.state for p in participants]
    return Counts(
        invited=len(states),
        running=states.count("Running"),
        reported=states.count("Reported") + states.count("Accepted"),
        failed=sum(p.is_lost for p in participants),
        quarantined=quarantined,
    )


def _phase(context: Context, rounds: Mapping[int, Record]) -> tuple[Phase, Trouble]:
    training, current = context.training, rounds[max(rounds)]
    spec = training.spec
    failed = _failed(training, current.status)
    if failed is not None:
        return "Failed", failed
    if budget.is_over(spec, current):
        return _without_budget(context, rounds)
    evaluating = _is_evaluating(training, rounds, is_result=current.status.phase == "Abandoned")
    if not evaluating and (failure := abandonment.find_failure(training, rounds)) is not None:
        return "Failed", failure
    last = current.status.phase == "Published" and stop.is_last(training, current)
    personalizing = personalization.outstanding(training, current)
    evaluating = evaluating or alone.is_outstanding(training, current)
    if last and not evaluating and not personalizing:
        return "Succeeded", _describe_success(training, rounds)
    aggregating = current.status.aggregation
    folding = current.status.phase == "Aggregating" and aggregating and aggregating.is_live
    away = openings.missing(spec, current.status)
    if spec.suspend and not folding:
        return "Suspended", _SUSPENDED
    if away is not None:
        return "Blocked", away
    trouble, blocked = _waits(context, rounds)
    if blocked:
        return "Blocked", trouble
    if current.status.phase == "Preparing":
        if not trouble.reason:
            trouble = fetching.describe_wait(training, current) or trouble
        return ("Training" if current.spec.round else "Pending"), trouble
    if current.status.phase == "Published" and personalizing:
        return "Personalizing", trouble
    phase = current.status.phase
    if phase == "Published" or phase == "Abandoned":
        return "Evaluating" if evaluating else "Training", trouble
    return "Aggregating" if phase == "Gathering" or phase == "Opening" else phase, trouble


def _describe_success(training: Training, rounds: Mapping[int, Record]) -> Trouble:
    spec, abandoned = training.spec, len(abandonment.list_rounds(training, rounds))
    count, early = max(rounds) - abandoned, max(rounds) < spec.rounds
    text = "1 round published" if count == 1 else f"{count} rounds published"
    text += f", {abandoned} abandoned" if abandoned else ""
    text += f"; spec.stop on {spec.stop.metric} was met" if early and spec.stop else ""
    text += baselines.describe_missing(baselines.compare(training, rounds))
    return Trouble(reason="StoppedEarly" if early else "AllRoundsDone", message=text)


def _is_evaluating(
    training: Training, rounds: Mapping[int, Record], *, is_result: bool = False
) -> bool:
    return any(
        evaluation.outstanding(training, number, record.status.evaluation, is_result=is_result)
        for number, record in rounds.items()
        if record.status.phase == "Published"
    )


def _without_budget(context: Context, rounds: Mapping[int, Record]) -> tuple[Phase, Trouble]:
    """The phase of a training whose participants have too little privacy budget for the current
    round. The last published model is the result of the training, and may still be evaluated."""
    training, number = context.training, max(rounds)
    before = {n: record for n, record in rounds.items() if n == number - 1}
    if not _is_evaluating(training, before, is_result=True):
        model = _newest_model(training, rounds)
        newest = model.round if model else 0
        return "Succeeded" if newest else "Failed", budget.end(training, rounds[number], newest)
    if training.spec.suspend:
        return "Suspended", _SUSPENDED
    trouble, blocked = _waits(context, before)
    return "Blocked" if blocked else "Evaluating", trouble


def _failed(training: Training, status: RoundStatus) -> Trouble | None:
    """The failure that ends the training, if there is one."""
    for task in (status.fetch, status.init):
        if task is not None and task.state == "Failed":
            return Trouble(reason=task.reason, message=_said(task))
    if status.phase != "Training":
        return None
    broken = quorum.nothing_can_cure(status.participants, training.spec.participants)
    if broken is not None:
        return Trouble(reason=broken.reason, message=_said(broken))
    missed = quorum.standing(status.participants, training.spec.quorum) is Standing.MISSED
    if missed and quorum.ends_training(status.participants, training.spec.quorum):
        return Trouble(reason="QuorumMissed", message=_missing(training, status))
    return None


def _waits(context: Context, rounds: Mapping[int, Record]) -> tuple[Trouble, bool]:
    """Why the round waits for tasks that cannot start, and whether these tasks block the round. The
    round is blocked if the tasks that succeeded, run or can start are too few. Without a deadline
    the round is also blocked if only tasks that cannot start are left."""
    training, current = context.training, rounds[max(rounds)].status
    quorum_, resident = training.spec.quorum, training.spec.pods == "Resident"
    prepare = None if context.prepared and not resident else _stuck_preparation(rounds)
    groups: dict[Role, list[Assignment]] = {}
    # A round waits for the evaluation of the previous round only after it is over itself.
    for record in rounds.values() if current.is_over else [rounds[max(rounds)]]:
        for role, task in record.status.work():
            work = Identity(role, record.spec.round, task.name, task.attempt)
            waits = task.state == "Invited" and work not in context.children
            if role is not Role.PREPARE:
                task = prepare if prepare is not None and waits else task
                groups.setdefault(role, []).append(task)
    idle = not any(task.is_open for tasks in groups.values() for task in tasks)
    if prepare is not None and (resident or idle):
        return Trouble(reason=prepare.reason, message=_said(prepare)), True
    missed = current.phase == "Training" and (
        quorum.standing(current.participants, quorum_) is Standing.MISSED
    )
    for role, tasks in groups.items():
        if missed and role is Role.TRAIN:
            return _without_quorum(training, current), True
        stuck = [task for task in tasks if _is_stuck(role, task)]
        able = sum(task.is_open or task.state == "Reported" for task in tasks) - len(stuck)
        working = sum(task.is_open for task in tasks) - len(stuck)
        least = {Role.TRAIN: quorum_.minimum, Role.OPEN: openings.needed(training.spec)}
        needed = least.get(role, 1)
        if stuck and (able < needed or not working):
            worst = min(stuck, key=lambda task: task.reason in _FOR_ROOM)
            endless = quorum_.deadline is None and worst.reason not in _FOR_ROOM
            text = _OF.get(role, "") + _said(worst) + _also_away(worst, stuck)
            trouble = Trouble(reason=worst.reason, message=text)
            return trouble, able < needed or endless
    return _NOTHING, False


def _stuck_preparation(rounds: Mapping[int, Record]) -> Assignment | None:
    """The task `prepare`, which makes folders and the hub of resident pods, if it cannot start or
    keeps failing."""
    tasks = (record.status.prepare for record in rounds.values())
    return next((t for t in tasks if t is not None and _is_stuck(Role.PREPARE, t)), None)


def _is_stuck(role: Role, task: Assignment) -> bool:
    """Whether the task cannot start, cannot end, or keeps failing by no fault of its script."""
    if task.state == "Running":
        return task.reason in _HELD_UP
    if task.state == "Retrying" and role not in retry.ENDLESS and task.failure != "Free":
        return False
    return task.state in ("Retrying", "Invited") and task.reason not in {"", *_PASSING}


def _said(assignment: Assignment) -> str:
    who = f"participant {assignment.name}: " if assignment.name else ""
    return who + (assignment.message or assignment.reason)


def _also_away(worst: Assignment, stuck: Sequence[Assignment]) -> str:
    """A text that names the other participants whose sites are away, if the round waits for sites
    that are away."""
    names = [task.name for task in stuck if task.reason == AWAY and task is not worst]
    return f"; also away: {_fitting(names)}" if names and worst.reason == AWAY else ""


def _without_quorum(training: Training, status: RoundStatus) -> Trouble:
    """Why a round in which too few participants can still report is blocked."""
    minimum, count = training.spec.quorum.minimum, len(training.spec.participants)
    if count >= minimum:
        return Trouble(reason="QuorumMissed", message=_missing(training, status))
    message = (
        f"spec.quorum.minimum asks for {minimum} updates, but spec.participants has only {count}; "
        "add participants, or lower spec.quorum.minimum"
    )
    return Trouble(reason="NotEnoughParticipants", message=message)


def _missing(training: Training, status: RoundStatus) -> str:
    reported = sum(p.state == "Reported" for p in status.participants)
    text = f"{reported} updates of the {training.spec.quorum.minimum} that spec.quorum.minimum asks"
    gone = [p for p in status.participants if p.is_lost and p.reason != quorum.TRAINING_OVER]
    if not gone:
        return f"{text} for, and only {len(status.participants)} were invited; others follow"
    causes = "; ".join(f"{p.name}: {p.reason}: {p.message[:CAUSE]}" for p in gone[:3])
    remedy = "mend the cause, or lower spec.quorum.minimum; reported updates are kept"
    return f"{text} for; {causes}; {remedy}"


def _conditions(
    training: Training, phase: Phase, trouble: Trouble, now: datetime
) -> list[Condition]:
    old = {c.type: c for c in training.status.conditions}
    conditions = []
    for kind in ("Complete", "Failed", "Suspended", "Blocked"):
        of_phase = "Succeeded" if kind == "Complete" else kind
        holds, before = phase == of_phase, old.get(kind)
        condition = Condition(
            type=kind,
            status="True" if holds else "False",
            reason=(trouble.reason[:80] or phase) if holds else f"Not{of_phase}",
            message=trouble.message[:2048] if holds else "",
            last_transition_time=now,
            observed_generation=training.generation,
        )
        if before is not None and before.status == condition.status:
            since = {"last_transition_time": before.last_transition_time}
            condition = condition.model_copy(update=since)
        conditions.append(condition)
    return conditions
