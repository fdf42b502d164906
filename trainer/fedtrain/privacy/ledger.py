"""The privacy ledger: what all trainings have revealed about an owner's patients, and the limit.

Each participant has a ledger in a folder, usually its scratch volume:

    privacy/ledger.json      a line for each update that others may have seen
    privacy/counts.json      the noisy patient count of each training
    privacy/unbounded.json   trainings that worked, or may work, without a privacy budget
    privacy/limit.json       the owner's limit for all trainings together

At a site, these folders are the subfolders of one folder, which `mark_site` marks. A training's
budget counts for each participant, but a limit counts for the site: all ledgers add up, and every
limit in any of them applies. So the name of a participant does not decide what is left.

Everything is written before others can see it, so after a crash the ledger may count something that
nobody saw, but never misses anything. ledger.json keeps the format of version 0.1.0, whose trainer
images may share the folder. This module needs no packages, because the command line and the agent
of a site import it, too.
"""

import contextlib
import dataclasses
import fcntl
import json
import math
import os
import stat
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Self, TypeVar

from fedtrain.files import publication
from fedtrain.privacy import accounting

FOLDER = "privacy"
LEDGER_FILE = "ledger.json"
COUNTS_FILE = "counts.json"
UNBOUNDED_FILE = "unbounded.json"
LIMIT_FILE = "limit.json"
SITE_FILE = "site"
VERSION = 1

T = TypeVar("T")


class LedgerError(ValueError):
    """A file of the ledger is damaged; the message names the file and the remedy."""


class Changed(Exception):
    """A new ledger line differs from the training's first line; the message names the number."""


class Spent(Exception):
    """One more round would exceed the budget of a training, or the limit of all trainings.

    epsilon: the epsilon that the patients would have spent after one more round. limit: the largest
    allowed epsilon.
    """

    def __init__(self, epsilon: float, limit: float, whose: str) -> None:
        super().__init__(f"epsilon {format_epsilon(epsilon)} of {limit:g}, {whose}")
        self.epsilon = epsilon
        self.limit = limit


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Limit:
    """The largest epsilon, at `delta`, that all trainings with the same patients may spend."""

    epsilon: float
    delta: float

    def __post_init__(self) -> None:
        _check("epsilon", self.epsilon, 0, math.inf)
        _check("delta", self.delta, 0, 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerLine:
    """A line of the ledger, for an attempt whose update others may have seen.

    training, uid: the training's name and UID. epsilon, delta, rounds: the training's privacy
    budget. patients: the participant's noisy patient count. batch, epochs: the arguments of
    `rnd.private`. noise, rate, steps: the noisy steps of the attempt, see
    `fedtrain.privacy.accounting`.
    """

    training: str
    uid: str
    round: int
    attempt: int
    epsilon: float
    delta: float
    rounds: int
    patients: int
    batch: int
    epochs: float
    noise: float
    rate: float
    steps: int

    def __post_init__(self) -> None:
        _check_texts(self, "training", "uid")
        _check_whole(self, "round", "attempt", "rounds", "patients", "batch", "steps")
        for name in ("epsilon", "epochs", "noise"):
            _check(name, getattr(self, name), 0, math.inf)
        _check("delta", self.delta, 0, 1)
        _check("rate", self.rate, 0, 1)

    @property
    def event(self) -> accounting.Event:
        return self.noise, self.rate, self.steps


@dataclass(frozen=True, slots=True, kw_only=True)
class PatientCount:
    """The one noisy count of a participant's patients that a training gets.

    epsilon, delta: the training's privacy budget. noise: the standard deviation of the Gaussian
    noise in `patients`. time: when the patients were counted, in ISO 8601 and UTC.
    """

    training: str
    uid: str
    epsilon: float
    delta: float
    patients: int
    noise: float
    time: str

    def __post_init__(self) -> None:
        _check_texts(self, "training", "uid", "time")
        _check_whole(self, "patients")
        for name in ("epsilon", "noise"):
            _check(name, getattr(self, name), 0, math.inf)
        _check("delta", self.delta, 0, 1)

    @property
    def event(self) -> accounting.Event:
        return self.noise, 1.0, 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Unbounded:
    """A training without a privacy budget, so that no epsilon bounds what it reveals.

    training: its name, once it has begun to work with the patients. allowed: whether the owner
    lets it work in spite of a limit.
    """

    uid: str
    training: str = ""
    allowed: bool = False

    def __post_init__(self) -> None:
        _check_texts(self, "training", "uid")
        if not isinstance(self.allowed, bool):
            raise ValueError(f"allowed is {self.allowed!r}, not true or false")


_FIXED = [
    field.name
    for field in dataclasses.fields(LedgerLine)
    if field.name not in ("training", "uid", "round", "attempt")
]
"""The fields of `LedgerLine` that are equal in all lines of a training."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ledger:
    """The ledger in one folder, oldest entries first, with the other ledgers of its site.

    own_limit: the limit that the owner has set in this folder, if any.
    """

    folder: Path
    lines: tuple[LedgerLine, ...] = ()
    counts: tuple[PatientCount, ...] = ()
    unbounded: tuple[Unbounded, ...] = ()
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
    def owners_limits(self) -> list[Limit]:
        """The limits that the owner has set, the smallest first."""
        return sorted(one.own_limit for one in self.site if one.own_limit is not None)

    @property
    def limit(self) -> Limit | None:
        """The smallest limit for a new training, or None if nothing limits it."""
        return min(self.limits_for(None), default=None)

    def limits_for(self, uid: str | None) -> list[Limit]:
        """The limits for the training `uid`: the owner's, or else the budget of the first training,
        as soon as a second one spends anything."""
        if self.owners_limits or all(line.uid == uid for one in self.site for line in one.lines):
            return self.owners_limits
        return [min(one._first_budget() for one in self.site if one.lines)[1]]

    def _first_budget(self) -> tuple[str, Limit]:
        """When this folder's first training began, and its budget. Trainings of version 0.1.0 have
        no count and no time, so they sort first."""
        first = self.lines[0]
        count = self.count_of(first.uid)
        return count.time if count else "", Limit(epsilon=first.epsilon, delta=first.delta)

    def of(self, uid: str) -> tuple[LedgerLine, ...]:
        """This participant's lines of the training `uid`."""
        return tuple(line for line in self.lines if line.uid == uid)

    def count_of(self, uid: str) -> PatientCount | None:
        return next((count for count in self.counts if count.uid == uid), None)

    def has_attempt(self, uid: str, round_number: int, attempt: int) -> bool:
        return any((one.round, one.attempt) == (round_number, attempt) for one in self.of(uid))

    def events(self, chosen: Callable[[str], bool] = lambda _: True) -> list[accounting.Event]:
        """What this participant has spent in the trainings whose uid is `chosen`."""
        entries: list[PatientCount | LedgerLine] = [*self.counts, *self.lines]
        return [entry.event for entry in entries if chosen(entry.uid)]

    def epsilon(self, delta: float, uid: str | None = None) -> float:
        """The epsilon that the whole site has spent, or this participant in the training `uid`."""
        if uid is not None:
            return accounting.epsilon(self.events(lambda other: other == uid), delta)
        return accounting.epsilon((event for one in self.site for event in one.events()), delta)

    def allows_unbounded(self, uid: str) -> bool:
        """Whether the training `uid` may work with the patients without a privacy budget."""
        entries = (entry for one in self.site for entry in one.unbounded)
        return not self.owners_limits or any(e.allowed and e.uid == uid for e in entries)

    def check_limits(self, uid: str) -> None:
        """Raises Spent if the site is beyond a limit that applies to the training `uid`."""
        for limit in self.limits_for(uid):
            if (spent := self.epsilon(limit.delta)) > limit.epsilon:
                raise Spent(spent, limit.epsilon, "the limit of all trainings with these data")

    def with_line(self, line: LedgerLine) -> Self:
        """Return the ledger with `line` added.

        Raises Changed if the training began with other numbers, and Spent if the line exceeds the
        budget of the training, or the limit of all trainings.
        """
        for first in self.of(line.uid)[:1]:
            for name in _FIXED:
                before, now = getattr(first, name), getattr(line, name)
                if before != now:
                    raise Changed(f"{name} is {now:g}; this training began with {before:g}")
        longer = replace(self, lines=(*self.lines, line))
        spent = longer.epsilon(line.delta, line.uid)
        if spent > line.epsilon:
            raise Spent(spent, line.epsilon, "the budget of this training")
        longer.check_limits(line.uid)
        return longer

    def with_unbounded(self, uid: str, **changes: Any) -> Self:
        """Return the ledger with an entry, new or changed, for a training without a budget."""
        entries = {entry.uid: entry for entry in self.unbounded}
        entries[uid] = replace(entries.get(uid, Unbounded(uid=uid)), **changes)
        return replace(self, unbounded=tuple(entries.values()))

    def summary(self) -> str:
        """What is spent, for the owner of the data."""
        limit = self.limit
        if limit is not None:
            spent = format_epsilon(self.epsilon(limit.delta))
            text = (
                f"All trainings together have spent epsilon {spent} of {limit.epsilon:g} for each "
                f"patient, at delta {limit.delta:g}."
            )
        elif self.is_new:
            text = "No training has spent anything, and no limit is set."
        else:
            text = "No training has sent an update within a budget, and no limit is set."
        if any(one.unbounded for one in self.site):
            text += " No epsilon bounds what the trainings without a budget reveal."
        return text


def format_epsilon(epsilon: float) -> str:
    """Epsilon with two decimals, rounded up, so that it never looks smaller than it is."""
    return f"{math.ceil(epsilon * 100) / 100:.2f}"


def read(folder: Path) -> Ledger:
    """Read the ledger in `folder` and, if it belongs to a site, the site's other ledgers.

    Raises LedgerError if a file is damaged, and OSError if a file cannot be read.
    """
    own, site = _read_folder(folder), site_of(folder)
    if site is None:
        return own
    folders = {site, *(path.resolve() for path in site.iterdir() if path.is_dir())}
    others = sorted(folders - {folder.resolve()})
    return replace(own, others=tuple(_read_folder(other) for other in others))


def site_of(folder: Path) -> Path | None:
    """The site's folder that `folder` is or lies in, or None if its ledger stands alone. A link
    belongs to a site both if it lies in one and if it leads into one."""
    around = (folder, Path(os.path.abspath(folder)).parent, folder.resolve().parent)
    return next((one.resolve() for one in around if (one / FOLDER / SITE_FILE).exists()), None)


def mark_site(folder: Path) -> None:
    """Make the ledgers in `folder` and its subfolders count together. Raises OSError."""
    path = folder / FOLDER / SITE_FILE
    if not path.exists():
        publication.make_folder(path.parent)
        with contextlib.suppress(FileExistsError), open(path, "x", encoding="utf-8") as file:
            file.write("The ledgers in all subfolders count towards one limit.\n")
        publication.sync_folder(path.parent)


def change(folder: Path, decide: Callable[[Ledger], Ledger]) -> Ledger:
    """Replace the entries in `folder` by those that `decide` returns; return the new ledger.

    Nobody else can change a ledger of the site between the reading and the writing, so two
    processes cannot pass a limit together. If `decide` raises, nothing is written. Raises
    LedgerError, and OSError, after which the ledger may contain the change.
    """
    with _locked(folder):
        old = read(folder)
        new = decide(old)
        for name, before, after in (
            (COUNTS_FILE, old.counts, new.counts),
            (LEDGER_FILE, old.lines, new.lines),
            (UNBOUNDED_FILE, old.unbounded, new.unbounded),
        ):
            if after != before:
                _write(folder, name, {"lines": [dataclasses.asdict(entry) for entry in after]})
        if new.own_limit is not None and new.own_limit != old.own_limit:
            _write(folder, LIMIT_FILE, dataclasses.asdict(new.own_limit))
    return new


def record(folder: Path, line: LedgerLine) -> Ledger:
    """Add a line to the ledger and flush it to the disk. Raises Changed and Spent; see `change`."""
    return change(folder, lambda known: known.with_line(line))


def set_limit(folder: Path, epsilon: float, delta: float) -> None:
    """Set the largest epsilon that all trainings may spend together, also over a damaged limit.

    Raises ValueError if `epsilon` or `delta` is out of range, and OSError.
    """
    limit = Limit(epsilon=float(epsilon), delta=float(delta))
    with _locked(folder):
        _write(folder, LIMIT_FILE, dataclasses.asdict(limit))


def carry_over(source: Path, folder: Path) -> None:
    """Copy to the ledger in `folder` what it lacks of the ledger in `source`, and that limit.

    A site cannot see the ledger on a scratch claim unless a pod copies it. `source` stays as it is,
    and copying twice adds nothing. Raises LedgerError and OSError.
    """
    found = _read_folder(source)
    if source.resolve() == folder.resolve() or (found.is_new and found.own_limit is None):
        return
    change(
        folder,
        lambda known: replace(
            known,
            lines=_union(known.lines, found.lines),
            counts=_union(known.counts, found.counts),
            unbounded=known.unbounded
            + tuple(e for e in found.unbounded if all(e.uid != k.uid for k in known.unbounded)),
            own_limit=found.own_limit or known.own_limit,
        ),
    )


def _union(known: tuple[T, ...], found: Iterable[T]) -> tuple[T, ...]:
    """`known` with what it lacks of `found`. An attempt that ran twice has two equal lines."""
    return (*known, *(Counter(found) - Counter(known)).elements())


def _read_folder(folder: Path) -> Ledger:
    limit = _document(folder, LIMIT_FILE)
    with _damaged(folder, LIMIT_FILE):
        own_limit = None if limit is None else Limit(**limit)
    return Ledger(
        folder=folder,
        lines=_entries(folder, LEDGER_FILE, LedgerLine),
        counts=_entries(folder, COUNTS_FILE, PatientCount),
        unbounded=_entries(folder, UNBOUNDED_FILE, Unbounded),
        own_limit=own_limit,
    )


def _entries(folder: Path, name: str, kind: Callable[..., T]) -> tuple[T, ...]:
    document = _document(folder, name)
    with _damaged(folder, name):
        return () if document is None else tuple(kind(**entry) for entry in document["lines"])


def _check(name: str, value: float, low: float, high: float) -> None:
    if type(value) not in (int, float) or not low < value < high:
        upper = "" if high == math.inf else f" and below {high}"
        raise ValueError(f"{name} is {value!r}; it must be a number above {low}{upper}")


def _check_texts(entry: object, *names: str) -> None:
    for name in names:
        if not isinstance(getattr(entry, name), str):
            raise ValueError(f"{name} is not a text")


def _check_whole(entry: object, *names: str) -> None:
    for name in names:
        value = getattr(entry, name)
        if type(value) is not int or value < 1:
            raise ValueError(f"{name} is {value!r}, not a whole number from 1")


def _document(folder: Path, name: str) -> dict[str, Any] | None:
    """Read a file of the privacy ledger; return None if the file does not exist."""
    try:
        # A site's agent reads what scripts may write, so it must not wait for a pipe.
        descriptor = os.open(folder / FOLDER / name, os.O_RDONLY | os.O_NONBLOCK)
    except FileNotFoundError:
        return None
    with open(descriptor, "rb") as file, _damaged(folder, name):
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise ValueError("it is not a regular file")
        document = json.loads(file.read())
        if not isinstance(document, dict) or document.pop("version", None) != VERSION:
            raise ValueError(f"it has no version {VERSION}")
        return document


@contextlib.contextmanager
def _damaged(folder: Path, name: str) -> Iterator[None]:
    try:
        yield
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        remedy = "restore it from a backup, then see `fedtrain privacy recover --help`"
        if name == LIMIT_FILE:
            remedy = "write it again with fedtrain privacy limit"
        path = folder / FOLDER / name
        raise LedgerError(f"{path} is damaged: {error}; {remedy}") from error


@contextlib.contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Lock the site, then the folder, which is the only lock that version 0.1.0 takes. The kernel
    unlocks both if this process dies."""
    with contextlib.ExitStack() as stack:
        for locked in dict.fromkeys((site_of(folder) or folder.resolve(), folder.resolve())):
            publication.make_folder(locked / FOLDER)
            publication.sync_folder(locked)
            lock = stack.enter_context(open(locked / FOLDER / "lock", "a"))
            _share(locked / FOLDER / "lock")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _write(folder: Path, name: str, document: dict[str, Any]) -> None:
    """Replace a file of the locked ledger in one step, and flush file and folder to the disk."""
    path = folder / FOLDER / name
    new = path.with_name(f".{name}.new")
    with open(new, "w", encoding="utf-8") as file:
        _share(new)
        json.dump({"version": VERSION, **document}, file, indent=1)
        file.write("\n")
        file.flush()
        publication.sync(file)
    os.replace(new, path)
    publication.sync_folder(path.parent)


def _share(path: Path) -> None:
    """Let pods of the same group write the file; only the file's owner may change its mode."""
    with contextlib.suppress(PermissionError):
        path.chmod(0o660)
