"""What a privacy ledger contains, what that adds up to, and which further charges it allows."""

import dataclasses
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Self

from fedtrain.privacy import accounting
from fedtrain.privacy.accounting import format_epsilon, totals
from fedtrain.privacy.accounting.totals import Totals
from fedtrain.privacy.ledger import ids as ledger_ids
from fedtrain.privacy.ledger import shared as ledger_shared
from fedtrain.privacy.ledger.entries import (
    Attempt,
    LedgerLine,
    Limit,
    PatientCount,
    SharedUpdate,
    UnboundedTraining,
)
from fedtrain.privacy.ledger.errors import BudgetChangedError, BudgetSpentError

_FIXED_FIELDS = [
    field.name
    for field in dataclasses.fields(LedgerLine)
    if field.compare and field.name not in ("training", "uid", "round", "attempt")
]
"""The fields of `LedgerLine` that are equal in all lines of a training."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ledger:
    """The ledger in one folder, oldest entries first, with the other ledgers of its site.

    secure: the attempt of each line whose noise came from a secure generator.
    shared: the updates with shared noise; `lines` has only those with all of their noise.
    own_limit: the limit that the owner has set in this folder, if any.
    """

    folder: Path
    lines: tuple[LedgerLine, ...] = ()
    secure: tuple[Attempt, ...] = ()
    shared: tuple[SharedUpdate, ...] = ()
    counts: tuple[PatientCount, ...] = ()
    unbounded: tuple[UnboundedTraining, ...] = ()
    own_limit: Limit | None = None
    others: tuple[Ledger, ...] = ()

    @property
    def site(self) -> tuple[Ledger, ...]:
        """All ledgers that count towards the limit, this one first."""
        return (self, *self.others)

    @property
    def updates(self) -> tuple[LedgerLine | SharedUpdate, ...]:
        """This participant's updates of both kinds."""
        return (*self.lines, *self.shared)

    @property
    def is_new(self) -> bool:
        """Whether no training has left an entry."""
        return not any(one.updates or one.counts or one.unbounded for one in self.site)

    @property
    def owner_limits(self) -> list[Limit]:
        """The limits that the owner has set, the smallest first."""
        return sorted(one.own_limit for one in self.site if one.own_limit is not None)

    @property
    def limit(self) -> Limit | None:
        """The smallest limit for a new training, or None if nothing limits it."""
        return min(self.limits_for(None), default=None)

    def limits_for(self, uid: str | None) -> list[Limit]:
        """The limits for the training `uid`: the owner's, or else the budget of the first training,
        as soon as a second one spends anything."""
        if self.owner_limits or all(sent.uid == uid for one in self.site for sent in one.updates):
            return self.owner_limits
        return [min(first for one in self.site for first in one._list_first_budgets())[1]]

    def _list_first_budgets(self) -> Iterator[tuple[str, Limit]]:
        """When this folder's first training of each kind began, and its budget. Trainings
        without a count have no time, so they sort first."""
        for line in self.lines[:1]:
            count = self.count_of(line.uid)
            yield count.time if count else "", Limit(epsilon=line.epsilon, delta=line.delta)
        for update in self.shared[:1]:
            yield update.time, Limit(epsilon=update.epsilon, delta=update.delta)

    @property
    def predictable_lines(self) -> tuple[LedgerLine, ...]:
        """This participant's lines that `secure` lacks, whose noise is predictable."""
        left, found = Counter(self.secure), []
        for line in self.lines:
            left[line.key] -= 1
            if left[line.key] < 0:
                found.append(line)
        return tuple(found)

    def lines_of(self, uid: str) -> tuple[LedgerLine, ...]:
        """This participant's lines of the training `uid`."""
        return tuple(line for line in self.lines if line.uid == uid)

    def shared_of(self, uid: str) -> tuple[SharedUpdate, ...]:
        """This participant's updates with shared noise in the training `uid`."""
        return tuple(update for update in self.shared if update.uid == uid)

    def count_of(self, uid: str) -> PatientCount | None:
        return next((count for count in self.counts if count.uid == uid), None)

    def has_attempt(self, uid: str, round_number: int, attempt: int) -> bool:
        """Whether the ledger has the attempt, and enough steps for an update in its round."""
        lines = [line for line in self.lines_of(uid) if line.round == round_number]
        if lines and sum(line.charged for line in lines) < lines[0].steps:
            return False
        wanted = uid, round_number, attempt
        return any((one.uid, one.round, one.attempt) == wanted for one in self.updates)

    def events(self, chosen: Callable[[str], bool] = lambda _: True) -> list[accounting.Event]:
        """What this participant has spent in the trainings whose uid is `chosen`, if secure
        aggregation holds."""
        entries: list[PatientCount | LedgerLine | SharedUpdate] = [*self.counts, *self.lines]
        entries += ledger_shared.list_charges(self.shared)
        return [entry.event for entry in entries if chosen(entry.uid)]

    def epsilon(self, delta: float, uid: str | None = None) -> float:
        """The epsilon that the whole site has spent, or this participant in the training `uid`."""
        if uid is not None:
            return accounting.epsilon(self.events(lambda other: other == uid), delta)
        return accounting.epsilon((event for one in self.site for event in one.events()), delta)

    def site_epsilon(self, delta: float, uid: str) -> float:
        """The epsilon that all participants of the site have spent in the training `uid`."""
        events = (event for one in self.site for event in one.events(lambda other: other == uid))
        return accounting.epsilon(events, delta)

    def totals(self, delta: float, uid: str | None = None) -> Totals:
        """Both totals of the whole site, in all trainings or in the training `uid`."""

        def is_chosen(other: str) -> bool:
            return uid in (None, other)

        sealed = (event for one in self.site for event in one.events(is_chosen))
        local = [event for one in self.site for event in replace(one, shared=()).events(is_chosen)]
        shares = (sent.share for one in self.site for sent in one.shared if is_chosen(sent.uid))
        return Totals(
            sealed=accounting.epsilon(sealed, delta),
            unsealed=totals.add_up_unsealed(Counter(shares), delta, local),
        )

    def allows_unbounded(self, uid: str) -> bool:
        """Whether the training `uid` may work with the patients without a privacy budget."""
        entries = (entry for one in self.site for entry in one.unbounded)
        return not self.owner_limits or any(e.allowed and e.uid == uid for e in entries)

    def check_limits(self, uid: str) -> None:
        """Raises BudgetSpentError if the site is beyond a limit for the training `uid`."""
        for limit in self.limits_for(uid):
            if (spent := self.epsilon(limit.delta)) > limit.epsilon:
                raise BudgetSpentError(
                    spent, limit.epsilon, "the limit for all trainings on this data"
                )

    def check_budget(self, uid: str, budget: Limit) -> None:
        """Raises BudgetChangedError if this uid has a different budget elsewhere at the site, or
        shared noise.

        The coordinator chooses the uid, and could otherwise pass a new training off as the first.
        """
        if any(one.shared_of(uid) for one in self.site):
            raise BudgetChangedError("the noise is local; this training began with shared noise")
        for one in self.others:
            for first in one.lines_of(uid)[:1]:
                if Limit(epsilon=first.epsilon, delta=first.delta) != budget:
                    began = f"epsilon {first.epsilon:g} at delta {first.delta:g}"
                    raise BudgetChangedError(
                        f"the budget has changed; this training began with {began}"
                    )

    def with_line(self, line: LedgerLine) -> Self:
        """Return the ledger with `line` added, as a new draw of secure noise.

        Raises BudgetChangedError if the training began with other numbers, and BudgetSpentError if
        the line exceeds the budget of the training, or the limit of all trainings.
        """
        for first in self.lines_of(line.uid)[:1]:
            for name in _FIXED_FIELDS:
                before, now = getattr(first, name), getattr(line, name)
                if before != now:
                    raise BudgetChangedError(
                        f"{name} is {now:g}; this training began with {before:g}"
                    )
        self.check_budget(line.uid, Limit(epsilon=line.epsilon, delta=line.delta))
        line = replace(line, id=ledger_ids.draw_id())
        longer = replace(self, lines=(*self.lines, line), secure=(*self.secure, line.key))
        return longer.check_spent(line)

    def with_taken(self, line_id: str, taken: int | None) -> Self:
        """Return the ledger with another number of steps in one line, without any check."""
        lines = (replace(one, taken=taken) if one.id == line_id else one for one in self.lines)
        return replace(self, lines=tuple(lines))

    def check_spent(self, entry: LedgerLine | SharedUpdate) -> Self:
        """Raises BudgetSpentError if the ledger is beyond the entry's budget, or beyond a limit."""
        if (spent := self.epsilon(entry.delta, entry.uid)) > entry.epsilon:
            raise BudgetSpentError(spent, entry.epsilon, "the budget of this training")
        self.check_limits(entry.uid)
        return self

    def with_shared(self, update: SharedUpdate) -> Self:
        """Return the ledger with `update` added. Only a round's first one raises the first total.

        Raises BudgetChangedError if the training began with other numbers, SharedNoiseError, and
        BudgetSpentError if the round exceeds the budget of the training, or a limit.
        """
        uid, earlier = update.uid, self.shared_of(update.uid)
        if any(one.lines_of(uid) or one.count_of(uid) for one in self.site):
            raise BudgetChangedError("the noise is shared; this training began with local noise")
        ledger_shared.check_alone(update, [sent for one in self.others for sent in one.shared])
        ledger_shared.check_next(update, earlier)
        if not earlier:
            spent = [event for one in self.site for event in one.events()]
            ledger_shared.check_room(update, spent, self.limits_for(uid))
        ids = (one.id for one in reversed(earlier) if one.id and one.round == update.round)
        update = replace(update, id=ledger_ids.draw_id(), follows=next(ids, ""))
        return replace(self, shared=(*self.shared, update)).check_spent(update)

    def with_unbounded(self, uid: str, **changes: Any) -> Self:
        """Return the ledger with an entry, new or changed, for a training without a budget."""
        entries = {entry.uid: entry for entry in self.unbounded}
        entries[uid] = replace(entries.get(uid, UnboundedTraining(uid=uid)), **changes)
        return replace(self, unbounded=tuple(entries.values()))

    def with_charges(self, found: Ledger) -> Self:
        """Return the ledger with what it lacks of the charges in `found`, which are all its entries
        but the owner's: the limit, and the exemptions from it."""
        known = {entry.uid for entry in self.unbounded if entry.training}
        lines = ledger_ids.merge(self.lines, found.lines)
        # Only ids tell these lines from their twins, and every version with ids has secure noise.
        twins = Counter(lines) - Counter(unite(self.lines, found.lines))
        merged = replace(
            self,
            lines=lines,
            secure=(*unite(self.secure, found.secure), *(line.key for line in twins.elements())),
            shared=ledger_ids.merge(self.shared, found.shared),
            counts=unite(self.counts, found.counts),
        )
        for entry in found.unbounded:
            if entry.training and entry.uid not in known:
                merged = merged.with_unbounded(entry.uid, training=entry.training)
        return merged

    def summary(self) -> str:
        """What is spent, for the owner of the data."""
        limit = self.limit
        if limit is not None:
            spent = format_epsilon(self.epsilon(limit.delta))
            text = (
                f"All trainings together have spent epsilon {spent} of {limit.epsilon:g} for each "
                f"person, at delta {limit.delta:g}."
            )
            if self.epsilon(limit.delta) >= limit.epsilon:
                # Without a limit of the owner's, the first training may still use its own budget.
                what = "further work" if self.owner_limits else "new training"
                text += f" No {what} with a budget will start."
            if any(one.shared for one in self.site):
                text += f" {self.totals(limit.delta).explain()}"
        elif counts := [count for one in self.site for count in one.counts]:
            delta = min(count.delta for count in counts)
            text = (
                f"Counting the people has spent epsilon {format_epsilon(self.epsilon(delta))} at "
                f"delta {delta:g}. No update was sent within a budget, and no limit is set."
            )
        elif self.is_new:
            text = "No training has spent anything, and no limit is set."
        else:
            text = "No training has sent an update within a budget, and no limit is set."
        if any(one.unbounded for one in self.site):
            text += " No epsilon bounds what the trainings without a budget reveal."
        if predictable := sum(len(one.predictable_lines) for one in self.site):
            updates = "1 update" if predictable == 1 else f"{predictable} updates"
            text += (
                f" {updates} had predictable noise from a fedtrain before 0.3.0. Anyone who saw "
                "such an update may be able to remove its noise, so epsilon does not bound what "
                "it reveals."
            )
        return text


def unite[T](known: tuple[T, ...], found: Iterable[T]) -> tuple[T, ...]:
    """`known` with what it lacks of `found`. An attempt that ran twice has two equal lines."""
    return (*known, *(Counter(found) - Counter(known)).elements())
