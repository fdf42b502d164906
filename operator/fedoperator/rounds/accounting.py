"""Measures how long each phase of a round takes, and how long the round's pods hold accelerators.
The operator bases no decision on the measured times."""

from datetime import datetime

from fedoperator.api import trainer
from fedoperator.api.round import Accelerators, Record, RoundStatus
from fedoperator.api.status import TrainingStatus
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import Identity
from fedtrain.contract import Role


def counted(
    context: Context, after: TrainingStatus, before: Record | None, record: Record
) -> Record:
    """Add to a round's record its accelerator time and the durations of its phases up to now.
    before: the round's record as the API server stores it, or None for a new round."""
    old = before.status if before is not None else RoundStatus()
    return record.with_status(
        **_durations(context, after, old, record.status),
        accelerators=_accelerators(context, record.spec.round, old, record.status),
    )


def _durations(
    context: Context, after: TrainingStatus, old: RoundStatus, new: RoundStatus
) -> dict[str, object]:
    was, now_is = _phase(context.training.status, old), _phase(after, new)
    since = context.since(old.phase_since or new.started_at)
    over = {was: since} if was != now_is else {}
    if old.evaluating_since is not None and new.evaluating_since is None:
        over["Evaluating"] = context.since(old.evaluating_since)
    durations = dict(new.durations)
    for phase, begun in over.items():
        if begun < context.now:
            durations[phase] = round(durations.get(phase, 0.0) + _seconds(context, begun), 3)
    return {"durations": durations, "phase_since": since if was == now_is else context.now}


def _phase(training: TrainingStatus, status: RoundStatus) -> str:
    suspended = training.phase == "Suspended" and not status.is_over
    return "Suspended" if suspended else status.phase


def _seconds(context: Context, since: datetime, until: datetime | None = None) -> float:
    return max(0.0, (context.since(until) - context.since(since)).total_seconds())


def _accelerators(
    context: Context, number: int, old: RoundStatus, new: RoundStatus
) -> Accelerators | None:
    """The round's accelerator time so far, including attempts that ended since the last
    reconciliation."""
    resident = context.training.spec.pods == "Resident"
    held = used = 0.0
    later = {(role, task.name): task for role, task in new.work()}
    for role, before in old.work():
        after = later.get((role, before.name), before)
        same = (after.state, after.attempt) == (before.state, before.attempt)
        if same or not before.is_open or role in (Role.INIT, Role.OPEN):
            continue
        reported = after.state in ("Reported", "Accepted", "Rejected")
        measured, ran = (after.seconds or 0.0) if reported else 0.0, 0.0
        if before.state == "Running" and before.started_at is not None:
            child = context.children.get(Identity(role, number, before.name, before.attempt))
            # Pods that ended while no operator ran held accelerators only until their end.
            ran = _seconds(context, before.started_at, child.ended_at if child else None)
        used += _count(context, after.name) * measured
        carried = resident and context.training.spec.site_of(after.name) is None
        held += 0.0 if carried else _count(context, after.name) * max(ran, measured)
    if resident and new.is_over and not old.is_over and new.started_at is not None:
        for name, carrier in context.carriers.items():
            begun = max(new.started_at, carrier.job.created_at)
            held += _count(context, name) * _seconds(context, begun)
    known = new.accelerators or Accelerators()
    total = Accelerators(held=round(known.held + held, 3), used=round(known.used + used, 3))
    return total if held or used else new.accelerators


def _count(context: Context, name: str) -> int:
    """Number of accelerators of a participant's pods; 0 for the hub, and for participants that were
    removed from the spec."""
    spec = context.training.spec
    party = spec.party(name)
    of = spec.trainer_of(party) if party is not None else None
    return 0 if of is None else trainer.accelerators(of) * (of.nodes or 1)
