"""Computes the status of a training from its rounds: progress, metrics, and why it waits."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

from fedoperator.api.base import Condition, GlobalModel
from fedoperator.api.round import FederatedRound, Rounds, RoundStatus, TaskStatus
from fedoperator.api.status import (
    MAX_EVALUATIONS,
    ParticipantCounts,
    PastEvaluation,
    Phase,
    TrainingStatus,
)
from fedoperator.api.training import Training
from fedoperator.common.formatting import pluralize
from fedoperator.rounds import (
    abandonment,
    absence,
    baseline_alone,
    baselines,
    contributions,
    deadline,
    early_stopping,
    evaluation,
    evaluation_only,
    exchange_setup,
    gpu_failures,
    guarantee_status,
    initial_model,
    last_failure,
    lost_model,
    model_fetch,
    personalization,
    privacy_budget,
    quarantine,
    queueing,
    quorum,
    readiness,
    scoring,
    secagg,
    status_text,
)
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import (
    DOWNLOADING,
    INADMISSIBLE,
    LACKING_ROOM,
    PULLING_IMAGE,
    QUEUED,
    SIDECAR_RUNS,
    SITE_AWAY,
    UPLOAD_FAILING,
    AttemptKey,
    Failure,
    Problem,
)
from fedoperator.rounds.quorum import QuorumState
from fedoperator.verdicts import main_metric, memorization
from fedtrain.contract import Role

_TRANSIENT = frozenset({"Disrupted", "MultiAttach", "NodeLost", "PodRejected", "ResultLost"})
"""Reasons of failures that rarely recur in the next attempt, and so do not block a training."""

_HARMLESS = frozenset({"", DOWNLOADING, PULLING_IMAGE, QUEUED, *_TRANSIENT})

_CANNOT_FINISH = frozenset(
    {SIDECAR_RUNS, SITE_AWAY, UPLOAD_FAILING, "ConsentWithdrawn", "ExchangeFull", "ExchangeFailed"}
)
"""Reasons why a task that has run cannot end. A full exchange volume holds up only tasks at sites,
because the gateway cannot store their output."""

_ROLE_PREFIX = {
    Role.EVALUATE: "evaluation: ",
    Role.PERSONALIZE: "personalization: ",
    Role.ALONE: "baseline Alone (remove it from spec.evaluation.baselines to finish without it): ",
}
_NO_PROBLEM = Problem(reason="", message="")
SUSPENDED = Problem(
    reason="Suspended",
    message="to resume the same round, run `fedtrain resume`, or unset spec.suspend if you set it",
)

CAUSE_LIMITS = (1000, 250, 250)
"""How many characters of each failure a message has. The first has room for a remedy's commands."""


def build(context: Context, rounds: Rounds) -> TrainingStatus:
    """The new status of the training; equal to the old status if nothing changed."""
    training, now = context.training, context.now
    old, spec = training.status, training.spec
    current = rounds[max(rounds)]
    names = {p.name for p in spec.participants}
    out = {n: until for n, until in quarantine.list_excluded(current).items() if n in names}
    update: dict[str, object] = {
        "round": max(old.round, current.spec.round),
        "started_at": old.started_at or now,
        "base": model_fetch.find_base(training, rounds.values()),
        "participants": _count_participants(current.status.participants, len(out)),
        "quarantine": _format_quarantine(out),
        "personalized": current.status.personalized,
        "lost_updates": _count_lost_updates(training, rounds) or None,
    }
    if queueing.must_leave_resident_pods(context, rounds.values()):
        update["pods"] = "PerRound"
    update |= _folder_fields(training, rounds.values()) | _metric_fields(training, rounds)
    update |= _model_fields(training, rounds)
    new = old.replace(**update)
    phase, problem = _determine_phase(context, rounds)
    if phase == "Succeeded" and not spec.only_evaluates:
        problem = contributions.qualify(problem, contributions.describe_absent(spec, current))
    return set_phase(context, new, phase, problem).replace(
        progress=f"{new.published_rounds}/{spec.rounds}",
        reported=_format_reported(training, current, phase),
        score=format_score(training, new.metrics),
        epsilon=privacy_budget.format_spent(spec, current) or old.epsilon,
        guarantee=guarantee_status.build(context, rounds.values()),
    )


def set_phase(
    context: Context, status: TrainingStatus, phase: Phase, problem: Problem
) -> TrainingStatus:
    """The status in this phase, with its conditions, as of the current spec."""
    return status.replace(
        observed_generation=context.training.generation,
        phase=phase,
        reason=problem.reason[:80],
        message=problem.message[:2048],
        finished_at=context.now if phase in ("Succeeded", "Failed") else None,
        conditions=_build_conditions(context.training, phase, problem, context.now),
    )


def observe_edit(status: TrainingStatus, generation: int) -> TrainingStatus:
    """The status of a finished training after an edit, for which Helm and Flux wait."""
    conditions = [one.replace(observed_generation=generation) for one in status.conditions]
    return status.replace(observed_generation=generation, conditions=conditions)


def restore(training: Training, rnd: FederatedRound) -> Training:
    """Rebuild a training's status from a round, after somebody erased the status."""
    number = rnd.spec.round
    update = {
        "round": number,
        **_folder_fields(training, [rnd]),
        **_metric_fields(training, {number: rnd}),
        **_model_fields(training, {number: rnd}),
    }
    return training.replace(status=training.status.replace(**update))


def _folder_fields(training: Training, rounds: Iterable[FederatedRound]) -> dict[str, object]:
    """The status fields that say that all participants have folders; empty if one is missing."""
    if not exchange_setup.has_folders(training, rounds):
        return {}
    names = exchange_setup.hash_participants(training.spec)
    return {"folders": names, "prepared_generation": training.generation}


def _published_rounds(rounds: Rounds) -> list[FederatedRound]:
    return [r for _, r in sorted(rounds.items()) if r.status.global_model is not None]


def _newest_model(training: Training, rounds: Rounds) -> GlobalModel | None:
    published = _published_rounds(rounds)
    return published[-1].status.global_model if published else training.status.global_model


def _count_lost_updates(training: Training, rounds: Rounds) -> int:
    """The count in the status, plus the losses of the rounds that it does not know as published."""
    count, known = training.status.lost_updates or 0, training.status.global_model
    for rnd in _published_rounds(rounds):
        if known is None or rnd.spec.round > known.round:
            count += sum(p.is_lost and p.state != "Dropped" for p in rnd.status.participants)
    return count


def _model_fields(training: Training, rounds: Rounds) -> dict[str, object]:
    """The status fields for the newest model, and for the rounds that made none."""
    abandoned = abandonment.list_rounds(training, rounds)
    return {"global_model": _newest_model(training, rounds), "abandoned_rounds": abandoned or None}


def _metric_fields(training: Training, rounds: Rounds) -> dict[str, object]:
    """The status fields for the metrics of the last evaluated model, and for the best models."""
    best, since_best = early_stopping.track_best(training, rounds)
    kept = early_stopping.rank_best(training, rounds)
    found: dict[str, object] = {"best": best, "since_best": since_best, "kept": kept}
    found["baselines"] = baselines.compare(training, rounds)
    first = 0 if training.spec.only_evaluates else 1  # otherwise round 0 is only a baseline
    evaluated = [r for r in _published_rounds(rounds) if r.status.metrics and r.spec.round >= first]
    # A round that was deleted and recreated has no metrics, so keep those in the status.
    if evaluated and evaluated[-1].spec.round >= (training.status.evaluated_round or 0):
        found["evaluated_round"] = evaluated[-1].spec.round
        found["metrics"] = evaluated[-1].status.metrics
        found["from_counts"] = evaluated[-1].status.from_counts
        found["label_scores"] = scoring.find_label_scores(evaluated[-1].status)
        found["spread"] = evaluated[-1].status.spread
    return found | {"evaluations": _list_evaluations(training, evaluated) or None}


def _list_evaluations(training: Training, new: Sequence[FederatedRound]) -> list[PastEvaluation]:
    """Each keeps three metrics, because the main one may change as the model improves."""
    known = {one.round: one for one in training.status.evaluations or ()}
    for rnd in new:
        names = main_metric.rank([rnd.status.metrics], training.spec)[:3]
        names += [name for name in memorization.BY_ROUND if name in rnd.status.metrics]
        metrics = {name: rnd.status.metrics[name] for name in names}
        known[rnd.spec.round] = PastEvaluation(round=rnd.spec.round, metrics=metrics)
    return [known[number] for number in sorted(known)[-MAX_EVALUATIONS:]]


def format_score(training: Training, metrics: Mapping[str, float]) -> str:
    """The main metric, for kubectl."""
    names = main_metric.rank([metrics], training.spec)
    return f"{names[0]}={metrics[names[0]]:.4g}" if names else ""


def _format_reported(training: Training, current: FederatedRound, phase: Phase) -> str:
    """`1/2` for kubectl, in which a participant that is left out does not look like a success."""
    spec, tasks = training.spec, current.status.participants
    if spec.only_evaluates:
        names = set(evaluation.list_evaluators(spec))
        done = {task.name for task in current.status.evaluation if task.state == "Reported"}
        return f"{len(done & names)}/{len(names)}"
    if phase == "Succeeded" and (absent := contributions.list_absent(spec, current)):
        return f"{len(spec.participants) - len(absent)}/{len(spec.participants)}"
    left_out = spec.by_name.keys() & {*quarantine.list_excluded(current), *current.spec.spent}
    count = sum(task.state in ("Reported", "Accepted") for task in tasks)
    return f"{count}/{len(left_out | {task.name for task in tasks})}"


def format_accepted(participants: Sequence[TaskStatus]) -> str:
    """`2/3`: the numbers of accepted and invited participants; empty for the initial model."""
    count = sum(p.state == "Accepted" for p in participants)
    return f"{count}/{len(participants)}" if participants else ""


def format_shares(participants: Sequence[TaskStatus]) -> str:
    """`north 159 (0.249), south 479 (0.751)`: samples and shares, in at most 250 characters."""
    parts = [
        f"{p.name} {p.samples if p.samples is not None else '?'} ({p.weight:.3f})"
        for p in participants
        if p.state == "Accepted" and p.weight is not None
    ]
    return _join_truncated(parts)


def _format_quarantine(left_out: Mapping[str, int]) -> str:
    """`north up to round 8`: the participants in quarantine, in at most 250 characters."""
    return _join_truncated([f"{name} up to round {until}" for name, until in left_out.items()])


def _join_truncated(parts: Sequence[str]) -> str:
    text = ", ".join(parts)
    return text if len(text) <= 250 else text[:247].rpartition(",")[0] + " ..."


def _count_participants(participants: Sequence[TaskStatus], quarantined: int) -> ParticipantCounts:
    states = [p.state for p in participants]
    return ParticipantCounts(
        invited=len(states),
        running=sum(p.state == "Running" and p.reason != SITE_AWAY for p in participants),
        reported=states.count("Reported") + states.count("Accepted"),
        failed=sum(p.is_lost for p in participants),
        quarantined=quarantined,
    )


def _determine_phase(context: Context, rounds: Rounds) -> tuple[Phase, Problem]:
    training, current = context.training, rounds[max(rounds)]
    spec = training.spec
    failed = _find_fatal_problem(context, current.status)
    if failed is not None:
        return "Failed", failed
    if privacy_budget.is_exhausted(spec, current):
        return _phase_without_budget(context, rounds)
    evaluating = _is_evaluating(training, rounds, is_result=current.status.phase == "Abandoned")
    if not evaluating and (failure := abandonment.find_failure(training, rounds)) is not None:
        return "Failed", failure
    last = current.status.phase == "Published" and early_stopping.is_last_round(training, current)
    personalizing = personalization.is_pending(training, current)
    evaluating = evaluating or baseline_alone.is_pending(training, current)
    if last and not evaluating and not personalizing:
        if spec.only_evaluates:
            return evaluation_only.describe_end(spec, current.status.evaluation)
        return "Succeeded", _describe_success(training, rounds)
    aggregating = current.status.aggregation
    is_aggregating = current.status.phase == "Aggregating" and aggregating and aggregating.is_live
    away = secagg.find_missing_holders(spec, current.status)
    if spec.suspend and not is_aggregating:
        return "Suspended", SUSPENDED
    if away is not None:
        return "Blocked", away
    refusal = abandonment.find_blocker(training, rounds)
    if refusal is not None and abandonment.find_failure(training, rounds) is None:
        return "Blocked", refusal
    problem, blocked = _find_blocker(context, rounds)
    if blocked:
        return "Blocked", problem
    is_due = current.spec.round == 0 and current.status.is_over and not evaluating
    if is_due and (unready := readiness.find_blocker(context)):
        return "Blocked", unready
    if current.status.phase == "Preparing":
        if not problem.reason:
            problem = model_fetch.describe_wait(training, current) or problem
        return ("Training" if current.spec.round else "Pending"), problem
    if current.status.phase == "Published" and personalizing:
        return "Personalizing", problem
    phase = current.status.phase
    if phase == "Published" or phase == "Abandoned":
        return "Evaluating" if evaluating else "Training", problem
    return "Aggregating" if phase == "Gathering" or phase == "Opening" else phase, problem


def _describe_success(training: Training, rounds: Rounds) -> Problem:
    spec, abandoned = training.spec, len(abandonment.list_rounds(training, rounds))
    count, early = max(rounds) - abandoned, max(rounds) < spec.rounds
    text = status_text.describe_published(count)
    text += f", {abandoned} abandoned" if abandoned else ""
    if lost := _count_lost_updates(training, rounds):
        text += f"; {pluralize(lost, 'update')} {'was' if lost == 1 else 'were'} lost"
    text += f"; spec.stop on {spec.stop.metric} was met" if early and spec.stop else ""
    if missed := evaluation.describe_missed(rounds[max(rounds)].status.evaluation):
        text += f"; the last model was {missed}"
    text += baselines.describe_missing(baselines.compare(training, rounds))
    return Problem(reason="StoppedEarly" if early else "AllRoundsDone", message=text)


def _is_evaluating(training: Training, rounds: Rounds, *, is_result: bool = False) -> bool:
    return any(
        evaluation.is_pending(training, number, rnd.status, is_result=is_result)
        for number, rnd in rounds.items()
        if rnd.status.phase == "Published"
    )


def _phase_without_budget(context: Context, rounds: Rounds) -> tuple[Phase, Problem]:
    """The phase of a training whose participants have too little privacy budget for the current
    round. The last published model is the result, and gets what follows a last round."""
    training, number = context.training, max(rounds)
    before = {n: rnd for n, rnd in rounds.items() if n == number - 1}
    is_tuning = any(personalization.is_pending(training, r, is_spent=True) for r in before.values())
    is_alone = any(baseline_alone.is_pending(training, r, is_spent=True) for r in before.values())
    if not (is_tuning or is_alone or _is_evaluating(training, before, is_result=True)):
        model = _newest_model(training, rounds)
        newest = model.round if model else 0
        end = privacy_budget.describe_end(training, rounds[number], newest)
        missing = baselines.describe_missing(baselines.compare(training, rounds))
        return "Succeeded" if newest else "Failed", replace(end, message=end.message + missing)
    if training.spec.suspend:
        return "Suspended", SUSPENDED
    problem, blocked = _find_blocker(context, before)
    return "Blocked" if blocked else "Personalizing" if is_tuning else "Evaluating", problem


def _find_fatal_problem(context: Context, status: RoundStatus) -> Problem | None:
    """The failure that ends the training, if there is one."""
    training = context.training
    for task in (status.fetch, status.init):
        if task is not None and task.state == "Failed":
            return Problem(reason=task.reason, message=_describe_task(task))
    if status.phase != "Training":
        return None
    broken = quorum.find_fatal_failure(status.participants, training.spec.participants)
    if broken is not None:
        return Problem(reason=broken.reason, message=_describe_task(broken))
    missed = quorum.check(status.participants, training.spec.quorum) is QuorumState.MISSED
    ends = missed and quorum.ends_training(status.participants, training.spec.quorum)
    if ends and not lost_model.may_be_lost(context, status.participants):
        return Problem(reason="QuorumMissed", message=_describe_missed_quorum(training, status))
    return None


def _find_blocker(context: Context, rounds: Rounds) -> tuple[Problem, bool]:
    """Why the round waits for tasks that cannot start, and whether these tasks block the round. The
    round is blocked if the tasks that succeeded, run or can start are too few. Without a deadline
    the round is also blocked if only tasks that cannot start are left."""
    if (lost := lost_model.find_blocker(context, rounds)) is not None:
        return lost, True
    training, current = context.training, rounds[max(rounds)].status
    quorum_, resident = training.spec.quorum, training.spec.pods == "Resident"
    is_prepared = context.prepared and not resident
    prepare = None if is_prepared else _find_stuck_preparation(training, rounds)
    groups: dict[Role, list[TaskStatus]] = {}
    # A round waits for the evaluation of the previous round only after it is over itself.
    for rnd in rounds.values() if current.is_over else [rounds[max(rounds)]]:
        for role, task in rnd.status.tasks():
            key = AttemptKey(role, rnd.spec.round, task.name, task.attempt)
            waits = task.state == "Invited" and key not in context.workloads
            if role not in (Role.PREPARE, Role.OUTPUT):
                task = prepare if prepare is not None and waits else task
                groups.setdefault(role, []).append(_recall_failure(training, role, task))
    idle = not any(task.is_open for tasks in groups.values() for task in tasks)
    if prepare is not None and (resident or idle):
        return Problem(reason=prepare.reason, message=_describe_task(prepare)), True
    missed = current.phase == "Training" and (
        quorum.check(current.participants, quorum_) is QuorumState.MISSED
    )
    for role, tasks in groups.items():
        if missed and role is Role.TRAIN:
            return _quorum_problem(training, current), True
        stuck = [task for task in tasks if _is_stuck(role, task)]
        for task in stuck:
            if task.reason == INADMISSIBLE:  # all Jobs have the same queue, and none is ever late
                return Problem(reason=task.reason, message=_describe_task(task)), True
        able = sum(task.is_open or task.state == "Reported" for task in tasks) - len(stuck)
        working = sum(task.is_open for task in tasks) - len(stuck)
        least = {Role.TRAIN: quorum_.minimum, Role.OPEN: secagg.required_holders(training.spec)}
        needed = least.get(role, 1)
        if stuck and (able < needed or not working):
            worst = min(stuck, key=lambda task: task.reason in LACKING_ROOM)
            endless = quorum_.deadline is None and worst.reason not in LACKING_ROOM
            text = (
                _ROLE_PREFIX.get(role, "")
                + _describe_task(worst)
                + _describe_other_sites(worst, stuck)
                + _describe_way_out(training, role, worst)
            )
            problem = Problem(reason=worst.reason, message=text)
            return problem, able < needed or endless
    for _, task in current.tasks():
        if task.reason == deadline.UPLOAD_OVERDUE:
            return Problem(reason=task.reason, message=_describe_task(task)), False
    if (waiting := queueing.find_waiting(rounds.values())) is not None:
        return Problem(reason=QUEUED, message=_describe_task(waiting)), False
    for _, task in current.tasks():
        if task.state == "Invited" and task.reason == PULLING_IMAGE:
            return Problem(reason=task.reason, message=_describe_task(task)), False
    return initial_model.describe_turn(training.spec, current.init) or _NO_PROBLEM, False


def _describe_way_out(training: Training, role: Role, task: TaskStatus) -> str:
    if role is Role.INIT:
        return gpu_failures.describe_way_out(training.spec, task)
    if role is Role.FETCH:
        return model_fetch.describe_way_out(training, task)
    return lost_model.describe_way_out(training, task)


def _find_stuck_preparation(training: Training, rounds: Rounds) -> TaskStatus | None:
    """The task `prepare`, if it cannot start or keeps failing."""
    found = (rnd.status.prepare for rnd in rounds.values())
    tasks = (_recall_failure(training, Role.PREPARE, task) for task in found if task is not None)
    return next((task for task in tasks if _is_stuck(Role.PREPARE, task)), None)


def find_obstacle(training: Training, role: Role, task: TaskStatus) -> Problem | None:
    """Why a task cannot start, cannot end or keeps failing, if that is so."""
    task = _recall_failure(training, role, task)
    if not _is_stuck(role, task):
        return None
    return Problem(reason=task.reason, message=_describe_task(task))


def is_trying_again(status: RoundStatus) -> bool:
    """Whether a task that the round cannot do without is under way again after a failure."""
    return any(_is_repeated(role, task) for role, task in status.tasks())


def _is_repeated(role: Role, task: TaskStatus) -> bool:
    has_failed = bool(task.last_failure) and task.failure not in ("", Failure.VERDICTS)
    return role.traits.holds_round and task.is_live and has_failed and not _is_stuck(role, task)


def _recall_failure(training: Training, role: Role, task: TaskStatus) -> TaskStatus:
    """A repeated task as it last failed, so that a blocked training stays so until it succeeds."""
    if training.status.phase != "Blocked" or not _is_repeated(role, task):
        return task
    failure = last_failure.read(task)
    if role is Role.INIT and initial_model.takes_turns(training.spec):
        if task.attempt <= len(training.spec.participants):  # this one has not been asked before
            return task
        failure = last_failure.read(task, training.spec.by_name)
    if failure.reason in _HARMLESS:
        return task
    message = f"{failure.message or failure.reason} (trying again)"
    return task.with_state(
        "Retrying", failure.reason, message, name=failure.participant or task.name
    )


def _is_stuck(role: Role, task: TaskStatus) -> bool:
    """Whether the task cannot start, cannot end, or keeps failing by no fault of its script."""
    if task.state == "Running":
        return task.reason in _CANNOT_FINISH
    if task.state == "Retrying" and not role.traits.holds_round and task.failure != "Free":
        return False
    return task.state in ("Retrying", "Invited") and task.reason not in _HARMLESS


def _describe_task(task: TaskStatus) -> str:
    who = f"participant {task.name}: " if task.name else ""
    return who + (task.message or task.reason)


def _describe_other_sites(worst: TaskStatus, stuck: Sequence[TaskStatus]) -> str:
    """Name the participants besides `worst` whose site is away, or whose owner has not agreed."""
    text = ""
    for state, reasons in (("waiting for consent", absence.AWAITS_CONSENT), ("away", [SITE_AWAY])):
        if names := [task.name for task in stuck if task.reason in reasons and task is not worst]:
            text += (
                f"; {'also ' if worst.reason in reasons else ''}{state}: {_join_truncated(names)}"
            )
    return text


def _quorum_problem(training: Training, status: RoundStatus) -> Problem:
    """Why a round in which too few participants can still report is blocked."""
    minimum, count = training.spec.quorum.minimum, len(training.spec.participants)
    if count >= minimum:
        return Problem(reason="QuorumMissed", message=_describe_missed_quorum(training, status))
    message = (
        f"spec.quorum.minimum requires {minimum} updates, but spec.participants has only {count}; "
        "add participants, or lower spec.quorum.minimum"
    )
    return Problem(reason="NotEnoughParticipants", message=message)


def _describe_missed_quorum(training: Training, status: RoundStatus) -> str:
    reported = sum(p.state == "Reported" for p in status.participants)
    text = f"quorum not met ({reported} of {pluralize(training.spec.quorum.minimum, 'update')})"
    lost = [p for p in status.participants if p.is_lost and p.reason != quorum.TRAINING_OVER]
    if not lost:
        return f"{text} with only {len(status.participants)} invited; inviting more"
    shown = zip(lost, CAUSE_LIMITS, strict=False)
    causes = "; ".join(f"{p.name}: {p.reason}: {p.message[:limit]}" for p, limit in shown)
    remedy = "fix these failures"
    if training.spec.quorum.minimum > 1:
        remedy += ", or lower spec.quorum.minimum"
        if training.spec.key_holders:  # or else every participant refuses its task
            remedy += ", but not below the roster's minimum"
    return f"{text}; {causes}; {remedy}; reported updates are kept"


def _build_conditions(
    training: Training, phase: Phase, problem: Problem, now: datetime
) -> list[Condition]:
    old = {c.type: c for c in training.status.conditions}
    conditions = []
    for kind in ("Complete", "Failed", "Suspended", "Blocked"):
        of_phase = "Succeeded" if kind == "Complete" else kind
        is_true, before = phase == of_phase, old.get(kind)
        condition = Condition(
            type=kind,
            status="True" if is_true else "False",
            reason=(problem.reason[:80] or phase) if is_true else f"Not{of_phase}",
            message=problem.message[:2048] if is_true else "",
            last_transition_time=now,
            observed_generation=training.generation,
        )
        if before is not None and before.status == condition.status:
            since = {"last_transition_time": before.last_transition_time}
            condition = condition.replace(**since)
        conditions.append(condition)
    return add_health_conditions(conditions)


def add_health_conditions(conditions: Sequence[Condition]) -> list[Condition]:
    """Repeat a true Failed or Blocked under the name that kstatus, and so Flux, looks for.

    A blocked training is not Stalled, because it may only be waiting for a node or a consent, and
    Flux gives up on a stalled resource at once. A running one is not Reconciling, because it would
    outlast any health check's timeout.
    """
    names = {"Failed": "Stalled", "Blocked": "Reconciling"}
    own = [c for c in conditions if c.type not in names.values()]
    true = [c for c in own if c.status == "True" and c.type in names]
    return own + [c.replace(type=names[c.type]) for c in true]
