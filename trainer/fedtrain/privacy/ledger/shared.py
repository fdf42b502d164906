"""The ledger's rules for updates with shared noise, which the library and a site's agent apply."""

import dataclasses
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from fedtrain.contract import BUDGET_SPENT, ParticipantTask
from fedtrain.privacy import accounting
from fedtrain.privacy.accounting.shares import Share, cap_attempts
from fedtrain.privacy.ledger.entries import Limit, SharedUpdate
from fedtrain.privacy.ledger.errors import BudgetChangedError, SharedNoiseError

LEDGER_SHARED = "LedgerShared"

_FIXED_FIELDS = [
    field.name
    for field in dataclasses.fields(SharedUpdate)
    if field.compare and field.name not in ("round", "attempt")
]


def build_update(task: ParticipantTask, share: Share) -> SharedUpdate:
    """The entry for a task's update. Raises ValueError if one of its values is out of range."""
    assert task.budget is not None, "`plan_share` has accepted the task"
    assert task.roster is not None, "`plan_share` has accepted the task"
    return SharedUpdate(
        training=task.training,
        uid=task.uid,
        participant=task.participant,
        roster=task.roster,
        round=task.round,
        attempt=task.attempt,
        epsilon=float(task.budget["epsilon"]),
        delta=float(task.budget["delta"]),
        rounds=task.budget["rounds"],
        noise=share.noise,
        rate=share.rate,
        minimum=share.minimum,
        colluders=share.colluders,
        time=format_now(),
    )


def format_now() -> str:
    """The time in the form that entries have, in which later times sort later."""
    return datetime.now(UTC).isoformat(timespec="microseconds")


def list_charges(updates: Iterable[SharedUpdate]) -> list[SharedUpdate]:
    """One update for each sum that can be opened. A key holder opens one in a round, so the
    attempts of a round share a charge, provided that they agree in everything else. Two updates
    that follow the same one are from copies of a run, each of which can open a sum."""
    charges: dict[tuple[object, ...], SharedUpdate] = {}
    successors: dict[tuple[object, ...], str] = {}
    for update in updates:
        key = (update.round, *(getattr(update, name) for name in _FIXED_FIELDS))
        if update.id and successors.setdefault((*key, update.follows), update.id) != update.id:
            key = (*key, update.follows, update.id)
        charges.setdefault(key, update)
    return list(charges.values())


def check_alone(update: SharedUpdate, elsewhere: Iterable[SharedUpdate]) -> None:
    """Raises SharedNoiseError if one of the updates `elsewhere` belongs to the same training. A
    person who enters one sum twice costs four times the divergence, not twice."""
    for other in elsewhere:
        if other.uid == update.uid:
            is_same = other.participant == update.participant
            who = "it has used another ledger" if is_same else f"{other.participant} already does"
            raise SharedNoiseError(
                LEDGER_SHARED,
                f"{update.participant} cannot take part, because {who}; with shared noise, a site "
                "or a ledger serves one participant of a training, so give that one all the data",
            )


def check_next(update: SharedUpdate, earlier: Sequence[SharedUpdate]) -> None:
    """Raises BudgetChangedError or SharedNoiseError unless `update` may follow the `earlier` ones
    of its training."""
    check_alone(update, (one for one in earlier if one.participant != update.participant))
    for first in earlier[:1]:
        for name in _FIXED_FIELDS:
            if (before := getattr(first, name)) != (now := getattr(update, name)):
                raise BudgetChangedError(f"{name} is {now}; this training began with {before}")
    if update.round > update.rounds:
        message = f"the budget was made for {update.rounds} rounds"
        raise SharedNoiseError(BUDGET_SPENT, f"{message}, and does not cover round {update.round}")
    if len(earlier) >= (cap := cap_attempts(update.rounds)):
        raise SharedNoiseError(
            BUDGET_SPENT,
            f"{update.participant} has made {cap} updates, repeated attempts included, which is "
            f"the most for {update.rounds} rounds with shared noise; start a new training",
        )


def check_room(
    first: SharedUpdate, spent: Sequence[accounting.Event], limits: Iterable[Limit]
) -> None:
    """Raises SharedNoiseError if a limit lacks room for the rounds from that of the update `first`
    on. All participants need the same noise, so none can add more to fit its own limit."""
    if lack := explain_lack_of_room(first, spent, limits):
        remedy = "start a new training with a lower epsilon, or ask the owner to raise the limit"
        raise SharedNoiseError(BUDGET_SPENT, f"{lack}; {remedy}")


def explain_lack_of_room(
    first: SharedUpdate, spent: Sequence[accounting.Event], limits: Iterable[Limit]
) -> str | None:
    """Why `check_room` would raise, without a remedy, which depends on who reads it."""
    rounds = first.rounds - first.round + 1
    events = [*spent, (first.noise, first.rate, rounds)]
    if (limit := find_exceeded(events, limits)) is None:
        return None
    total = accounting.format_epsilon(accounting.epsilon(events, limit.delta))
    return (
        f"this training would take the data of {first.participant} to epsilon {total}, but the "
        f"limit for all trainings is {limit.epsilon:g}"
    )


def find_exceeded(events: Sequence[accounting.Event], limits: Iterable[Limit]) -> Limit | None:
    """The first of the limits that these events together exceed."""
    exceeded = (one for one in limits if accounting.epsilon(events, one.delta) > one.epsilon)
    return next(exceeded, None)
