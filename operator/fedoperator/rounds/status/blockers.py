"""Finds the tasks that are stuck, and says why a training waits for them."""

from collections.abc import Sequence

from fedoperator.api.round import Rounds
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training
from fedoperator.common.formatting import pluralize
from fedoperator.rounds.attempts import last_failure
from fedoperator.rounds.context import Context
from fedoperator.rounds.jobs import queueing
from fedoperator.rounds.model import gpu_failures, initial_model, lost_model, model_fetch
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
from fedoperator.rounds.participants import absence, deadline, quorum
from fedoperator.rounds.participants.quorum import QuorumState
from fedoperator.rounds.privacy import secagg
from fedoperator.rounds.status.status_fields import join_truncated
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

CAUSE_LIMITS = (1000, 250, 250)
"""How many characters of each failure a message has. The first has room for a remedy's commands."""


def find_blocker(context: Context, rounds: Rounds) -> tuple[Problem, bool]:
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
        return Problem(reason=prepare.reason, message=describe_task(prepare)), True
    missed = current.phase == "Training" and (
        quorum.check(current.participants, quorum_) is QuorumState.MISSED
    )
    for role, tasks in groups.items():
        if missed and role is Role.TRAIN:
            return _quorum_problem(training, current), True
        stuck = [task for task in tasks if _is_stuck(role, task)]
        for task in stuck:
            if task.reason == INADMISSIBLE:  # all Jobs have the same queue, and none is ever late
                return Problem(reason=task.reason, message=describe_task(task)), True
        able = sum(task.is_open or task.state == "Reported" for task in tasks) - len(stuck)
        working = sum(task.is_open for task in tasks) - len(stuck)
        least = {Role.TRAIN: quorum_.minimum, Role.OPEN: secagg.required_holders(training.spec)}
        needed = least.get(role, 1)
        if stuck and (able < needed or not working):
            worst = min(stuck, key=lambda task: task.reason in LACKING_ROOM)
            endless = quorum_.deadline is None and worst.reason not in LACKING_ROOM
            text = (
                _ROLE_PREFIX.get(role, "")
                + describe_task(worst)
                + _describe_other_sites(worst, stuck)
                + _describe_way_out(training, role, worst)
            )
            problem = Problem(reason=worst.reason, message=text)
            return problem, able < needed or endless
    for _, task in current.tasks():
        if task.reason == deadline.UPLOAD_OVERDUE:
            return Problem(reason=task.reason, message=describe_task(task)), False
    if (waiting := queueing.find_waiting(rounds.values())) is not None:
        return Problem(reason=QUEUED, message=describe_task(waiting)), False
    for _, task in current.tasks():
        if task.state == "Invited" and task.reason == PULLING_IMAGE:
            return Problem(reason=task.reason, message=describe_task(task)), False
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
    return Problem(reason=task.reason, message=describe_task(task))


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


def describe_task(task: TaskStatus) -> str:
    who = f"participant {task.name}: " if task.name else ""
    return who + (task.message or task.reason)


def _describe_other_sites(worst: TaskStatus, stuck: Sequence[TaskStatus]) -> str:
    """Name the participants besides `worst` whose site is away, or whose owner has not agreed."""
    text = ""
    for state, reasons in (("waiting for consent", absence.AWAITS_CONSENT), ("away", [SITE_AWAY])):
        if names := [task.name for task in stuck if task.reason in reasons and task is not worst]:
            text += (
                f"; {'also ' if worst.reason in reasons else ''}{state}: {join_truncated(names)}"
            )
    return text


def _quorum_problem(training: Training, status: RoundStatus) -> Problem:
    """Why a round in which too few participants can still report is blocked."""
    minimum, count = training.spec.quorum.minimum, len(training.spec.participants)
    if count >= minimum:
        return Problem(reason="QuorumMissed", message=describe_missed_quorum(training, status))
    message = (
        f"spec.quorum.minimum requires {minimum} updates, but spec.participants has only {count}; "
        "add participants, or lower spec.quorum.minimum"
    )
    return Problem(reason="NotEnoughParticipants", message=message)


def describe_missed_quorum(training: Training, status: RoundStatus) -> str:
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
