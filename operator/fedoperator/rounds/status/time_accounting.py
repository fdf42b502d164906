"""Measures a round's phases, tasks and accelerator time. No decision depends on them."""

from datetime import datetime

from fedoperator.api import trainer
from fedoperator.api.round import FederatedRound
from fedoperator.api.round_status import MAX_TASK_ENDS, Accelerators, RoundStatus, TaskEnd
from fedoperator.api.status import TrainingStatus
from fedoperator.common import pauses
from fedoperator.rounds.context import Context
from fedtrain.contract import Role

_REPORTED = ("Reported", "Accepted", "Rejected")


def record_times(
    context: Context, after: TrainingStatus, before: FederatedRound | None, rnd: FederatedRound
) -> FederatedRound:
    """Update a round's durations and accelerator time. `before` is the stored round, if any."""
    old = before.status if before is not None else RoundStatus()
    return rnd.with_status(
        **_update_durations(context, after, old, rnd.status),
        accelerators=_update_accelerator_time(context, rnd.spec.round, old, rnd.status),
        task_ends=_update_task_ends(context, rnd.spec.round, old, rnd.status),
    )


def _update_durations(
    context: Context, after: TrainingStatus, old: RoundStatus, new: RoundStatus
) -> dict[str, object]:
    was, now_is = _effective_phase(context.training.status, old), _effective_phase(after, new)
    since = context.clamp(old.phase_since or new.started_at)
    over = {was: since} if was != now_is else {}
    if old.evaluating_since is not None and new.evaluating_since is None:
        over["Evaluating"] = context.clamp(old.evaluating_since)
    durations = dict(new.durations)
    for phase, start in over.items():
        if start < context.now:
            durations[phase] = round(durations.get(phase, 0.0) + _elapsed(context, start), 3)
    return {"durations": durations, "phase_since": since if was == now_is else context.now}


def _effective_phase(training: TrainingStatus, status: RoundStatus) -> str:
    suspended = training.phase == "Suspended" and not status.is_over
    return "Suspended" if suspended else status.phase


def _elapsed(context: Context, since: datetime, until: datetime | None = None) -> float:
    return max(0.0, (context.clamp(until) - context.clamp(since)).total_seconds())


def _update_task_ends(
    context: Context, number: int, old: RoundStatus, new: RoundStatus
) -> list[TaskEnd] | None:
    """With a budget there are none, because a duration tells about the number of records."""
    spec = context.spec
    if spec.budget is not None or len(new.participants) > MAX_TASK_ENDS:
        return None
    known = {end.name: end for end in new.task_ends or ()}
    were_open = {task.name for task in old.participants if task.is_open}
    ends = []
    for task in new.participants:
        if task.is_open:
            continue
        if task.name in were_open:
            job = context.find_job(Role.TRAIN, number, task)
            has_update = task.state in _REPORTED
            # An update may have arrived while no operator ran.
            ended_at = job.ended_at if job and has_update else None
            party = spec.participant(task.name)
            known[task.name] = TaskEnd(
                name=task.name,
                seconds=_time_training(context, old, context.clamp(ended_at)),
                gpus=trainer.count_all_gpus(spec.trainer_for(party)) if party else 0,
                resident=spec.pods == "Resident" or None,
                missing=not has_update or None,
            )
        if task.name in known:
            ends.append(known[task.name])
    return ends or None


def _time_training(context: Context, old: RoundStatus, until: datetime) -> float:
    """The seconds in the phase Training, apart from those in which `fedtrain run` was stopped."""
    seconds = old.durations.get("Training", 0.0)
    if _effective_phase(context.training.status, old) == "Training":
        since = min(context.clamp(old.phase_since or old.started_at), until)
        seconds += pauses.measure(since, until, context.pauses).total_seconds()
    return round(seconds, 3)


def _update_accelerator_time(
    context: Context, number: int, old: RoundStatus, new: RoundStatus
) -> Accelerators | None:
    """The round's accelerator time so far, including attempts that have just ended."""
    is_resident = context.spec.pods == "Resident"
    held = used = 0.0
    later = {(role, task.name): task for role, task in new.tasks()}
    for role, before in old.tasks():
        after = later.get((role, before.name), before)
        same = (after.state, after.attempt) == (before.state, before.attempt)
        if same or not before.is_open or role in (Role.INIT, Role.OPEN):
            continue
        reported = after.state in _REPORTED
        measured, ran = (after.seconds or 0.0) if reported else 0.0, 0.0
        if before.state == "Running" and before.started_at is not None:
            job = context.find_job(role, number, before)
            # Pods that ended while no operator ran held accelerators only until their end.
            ran = _elapsed(context, before.started_at, job.ended_at if job else None)
        used += _count_accelerators(context, after.name) * measured
        in_resident_pods = is_resident and context.spec.site_for(after.name) is None
        if not in_resident_pods:
            held += _count_accelerators(context, after.name) * max(ran, measured)
    if is_resident and new.is_over and not old.is_over and new.started_at is not None:
        for name, resident in context.resident_jobs.items():
            start = max(new.started_at, resident.job.created_at)
            held += _count_accelerators(context, name) * _elapsed(context, start)
    known = new.accelerators or Accelerators()
    total = Accelerators(held=round(known.held + held, 3), used=round(known.used + used, 3))
    return total if held or used else new.accelerators


def _count_accelerators(context: Context, name: str) -> int:
    """Number of a participant's accelerators; 0 for the hub, openers and removed participants."""
    party = context.spec.party(name)
    if party is None:
        return 0
    own = context.spec.trainer_for(party)
    return trainer.count_accelerators(own) * (own.nodes or 1)
