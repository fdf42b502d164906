"""The privacy ledger: what all trainings have revealed about an owner's people, and the limit.

Each participant has a ledger in a folder, usually its scratch volume:

    privacy/ledger.json      a line for each update that others may have seen
    privacy/noise.json       the attempts among them whose noise was cryptographically secure
    privacy/counts.json      the noisy count of people of each training
    privacy/unbounded.json   trainings that worked, or may work, without a privacy budget
    privacy/limit.json       the owner's limit for all trainings together

At a site, these folders are the subfolders of one folder, which `mark_site` marks. A training's
budget counts for each participant, but a limit counts for the site: all ledgers add up, and every
limit in any of them applies. So the name of a participant does not decide what is left.

Everything is written before others can see it, so after a crash the ledger may count something that
nobody saw, but never misses anything. Trainer images of earlier versions may share the folder and
refuse unknown fields, so each file keeps its format and new facts get a file of their own. This
module needs no packages, because the command line and the agent of a site import it, too.
"""

import dataclasses
import math
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Self, TypeVar

from fedtrain.privacy import accounting, ledger_files
from fedtrain.privacy.ledger_entries import (
    Attempt,
    LedgerLine,
    Limit,
    PatientCount,
    UnboundedTraining,
)
from fedtrain.privacy.ledger_files import (
    COUNTS_FILE,
    FILES,
    FOLDER,
    LEDGER_FILE,
    LIMIT_FILE,
    NOISE_FILE,
    SIZE_LIMIT,
    UNBOUNDED_FILE,
    LedgerError,
    copy_site,
    find_site,
    list_site,
    mark_site,
    read_files,
)

__all__ = [
    "COUNTS_FILE",
    "FILES",
    "FOLDER",
    "LEDGER_FILE",
    "LIMIT_FILE",
    "SIZE_LIMIT",
    "UNBOUNDED_FILE",
    "Attempt",
    "BudgetChangedError",
    "BudgetSpentError",
    "Ledger",
    "LedgerError",
    "LedgerLine",
    "Limit",
    "PatientCount",
    "UnboundedTraining",
    "copy_site",
    "find_site",
    "format_epsilon",
    "import_entries",
    "list_site",
    "mark_site",
    "parse",
    "read",
    "read_files",
    "record",
    "set_limit",
    "update",
]

T = TypeVar("T")


class BudgetChangedError(Exception):
    """A new ledger line differs from the training's first line; the message names the number."""


class BudgetSpentError(Exception):
    """One more round would exceed the budget of a training, or the limit of all trainings.

    epsilon: the epsilon that the patients would have spent after one more round. limit: the largest
    allowed epsilon.
    """

    def __init__(self, epsilon: float, limit: float, whose: str) -> None:
        super().__init__(f"epsilon {format_epsilon(epsilon)} of {limit:g}, {whose}")
        self.epsilon = epsilon
        self.limit = limit


_FIXED_FIELDS = [
    field.name
    for field in dataclasses.fields(LedgerLine)
    if field.name not in ("training", "uid", "round", "attempt")
]
"""The fields of `LedgerLine` that are equal in all lines of a training."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ledger:
    """The ledger in one folder, oldest entries first, with the other ledgers of its site.

    secure: the attempt of each line whose noise came from version 0.3.0 or later.
    own_limit: the limit that the owner has set in this folder, if any.
    """

    folder: Path
    lines: tuple[LedgerLine, ...] = ()
    secure: tuple[Attempt, ...] = ()
    counts: tuple[PatientCount, ...] = ()
    unbounded: tuple[UnboundedTraining, ...] = ()
    own_limit: Limit | None = None
    others: tuple["Ledger", ...] = ()

    @property
    def site(self) -> tuple["Ledger", ...]:
        """All ledgers that count towards the limit, this one first."""
        return (self, *self.others)

    @property
    def is_new(self) -> bool:
        """Whether no training has left an entry."""
        return not any(one.lines or one.counts or one.unbounded for one in self.site)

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
        if self.owner_limits or all(line.uid == uid for one in self.site for line in one.lines):
            return self.owner_limits
        return [min(one._first_budget() for one in self.site if one.lines)[1]]

    def _first_budget(self) -> tuple[str, Limit]:
        """When this folder's first training began, and its budget. Trainings of version 0.1.0 have
        no count and no time, so they sort first."""
        first = self.lines[0]
        count = self.count_of(first.uid)
        return count.time if count else "", Limit(epsilon=first.epsilon, delta=first.delta)

    @property
    def predictable_lines(self) -> tuple[LedgerLine, ...]:
        """This participant's lines whose noise came from a version before 0.3.0."""
        left, found = Counter(self.secure), []
        for line in self.lines:
            left[line.key] -= 1
            if left[line.key] < 0:
                found.append(line)
        return tuple(found)

    def lines_of(self, uid: str) -> tuple[LedgerLine, ...]:
        """This participant's lines of the training `uid`."""
        return tuple(line for line in self.lines if line.uid == uid)

    def count_of(self, uid: str) -> PatientCount | None:
        return next((count for count in self.counts if count.uid == uid), None)

    def has_attempt(self, uid: str, round_number: int, attempt: int) -> bool:
        return any(
            (one.round, one.attempt) == (round_number, attempt) for one in self.lines_of(uid)
        )

    def events(self, chosen: Callable[[str], bool] = lambda _: True) -> list[accounting.Event]:
        """What this participant has spent in the trainings whose uid is `chosen`."""
        entries: list[PatientCount | LedgerLine] = [*self.counts, *self.lines]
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
        """Raises BudgetChangedError if this uid has a different budget elsewhere at the site.

        The coordinator chooses the uid, and could otherwise pass a new training off as the first.
        """
        for one in self.others:
            for first in one.lines_of(uid)[:1]:
                if Limit(epsilon=first.epsilon, delta=first.delta) != budget:
                    began = f"epsilon {first.epsilon:g} at delta {first.delta:g}"
                    raise BudgetChangedError(
                        f"the budget has changed; this training began with {began}"
                    )

    def with_line(self, line: LedgerLine) -> Self:
        """Return the ledger with `line` added, as one with secure noise.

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
        longer = replace(self, lines=(*self.lines, line), secure=(*self.secure, line.key))
        spent = longer.epsilon(line.delta, line.uid)
        if spent > line.epsilon:
            raise BudgetSpentError(spent, line.epsilon, "the budget of this training")
        longer.check_limits(line.uid)
        return longer

    def with_unbounded(self, uid: str, **changes: Any) -> Self:
        """Return the ledger with an entry, new or changed, for a training without a budget."""
        entries = {entry.uid: entry for entry in self.unbounded}
        entries[uid] = replace(entries.get(uid, UnboundedTraining(uid=uid)), **changes)
        return replace(self, unbounded=tuple(entries.values()))

    def with_charges(self, found: "Ledger") -> Self:
        """Return the ledger with what it lacks of the charges in `found`, which are all its entries
        but the owner's: the limit, and the exemptions from it."""
        known = {entry.uid for entry in self.unbounded if entry.training}
        merged = replace(
            self,
            lines=_union(self.lines, found.lines),
            secure=_union(self.secure, found.secure),
            counts=_union(self.counts, found.counts),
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


def format_epsilon(epsilon: float) -> str:
    """Epsilon with two decimals, rounded up, so that it never looks smaller than it is."""
    return f"{math.ceil(epsilon * 100) / 100:.2f}"


def read(folder: Path) -> Ledger:
    """Read the ledger in `folder` and, if it belongs to a site, the site's other ledgers.

    Raises LedgerError if a file is damaged, and OSError if a file cannot be read.
    """
    own, site = _read_folder(folder), find_site(folder)
    if site is None:
        return own
    folders = {site, *(path.resolve() for path in site.iterdir() if path.is_dir())}
    others = sorted(folders - {folder.resolve()})
    return replace(own, others=tuple(_read_folder(other) for other in others))


def update(folder: Path, decide: Callable[[Ledger], Ledger]) -> Ledger:
    """Replace the entries in `folder` by those that `decide` returns; return the new ledger.

    Nobody else can change a ledger of the site between the reading and the writing, so two
    processes cannot pass a limit together. If `decide` raises, nothing is written. Raises
    LedgerError, and OSError, after which the ledger may contain the change.
    """
    with ledger_files.locked(folder):
        old = read(folder)
        new = decide(old)
        for name, before, after in (
            (COUNTS_FILE, old.counts, new.counts),
            (LEDGER_FILE, old.lines, new.lines),
            (NOISE_FILE, old.secure, new.secure),  # after a crash, no line passes for secure
            (UNBOUNDED_FILE, old.unbounded, new.unbounded),
        ):
            if after != before:
                ledger_files.write_document(
                    folder, name, {"lines": [dataclasses.asdict(entry) for entry in after]}
                )
        if new.own_limit is not None and new.own_limit != old.own_limit:
            ledger_files.write_document(folder, LIMIT_FILE, dataclasses.asdict(new.own_limit))
    return new


def record(folder: Path, line: LedgerLine) -> Ledger:
    """Add a line to the ledger and flush it to the disk; see `Ledger.with_line` and `update`."""
    return update(folder, lambda known: known.with_line(line))


def set_limit(folder: Path, epsilon: float, delta: float) -> None:
    """Set the largest epsilon that all trainings may spend together, also over a damaged limit.

    Raises ValueError if `epsilon` or `delta` is out of range, and OSError.
    """
    limit = Limit(epsilon=float(epsilon), delta=float(delta))
    with ledger_files.locked(folder):
        ledger_files.write_document(folder, LIMIT_FILE, dataclasses.asdict(limit))


def import_entries(source: Path, folder: Path) -> None:
    """Copy to the ledger in `folder` the charges in `source`, and keep the lower limit.

    A site cannot see the ledger on a scratch claim unless a pod copies it. `source` stays as it is,
    and copying twice adds nothing. A `source` that belongs to a site, as on a machine, counts there
    already, and may be about other patients. Raises LedgerError and OSError.
    """
    if source.resolve() == folder.resolve() or find_site(source) is not None:
        return
    found = _read_folder(source)
    if found.is_new and found.own_limit is None:
        return

    def add_entries(known: Ledger) -> Ledger:
        limit = min(filter(None, (found.own_limit, known.own_limit)), default=None)
        return replace(known.with_charges(found), own_limit=limit)

    update(folder, add_entries)


def _union(known: tuple[T, ...], found: Iterable[T]) -> tuple[T, ...]:
    """`known` with what it lacks of `found`. An attempt that ran twice has two equal lines."""
    return (*known, *(Counter(found) - Counter(known)).elements())


def parse(folder: Path, files: Mapping[str, bytes]) -> Ledger:
    """The ledger whose `files`, by name, were read in `folder`. Raises LedgerError."""
    own_limit = None
    if LIMIT_FILE in files:
        with ledger_files.parse_errors(folder, LIMIT_FILE):
            own_limit = Limit(**ledger_files.parse_document(files[LIMIT_FILE]))
    return Ledger(
        folder=folder,
        lines=ledger_files.parse_entries(folder, files, LEDGER_FILE, LedgerLine),
        secure=ledger_files.parse_entries(folder, files, NOISE_FILE, Attempt),
        counts=ledger_files.parse_entries(folder, files, COUNTS_FILE, PatientCount),
        unbounded=ledger_files.parse_entries(folder, files, UNBOUNDED_FILE, UnboundedTraining),
        own_limit=own_limit,
    )


def _read_folder(folder: Path) -> Ledger:
    return parse(folder, read_files(folder))
