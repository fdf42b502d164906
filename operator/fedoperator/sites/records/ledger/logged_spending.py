"""Finds the limit and the updates that a site's audit log has and its privacy ledgers lack."""

import copy
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self

from fedoperator.api.consent import DEFAULT_LEDGER
from fedoperator.api.starting_model import StartingModel
from fedoperator.common.formatting import join_first
from fedoperator.sites.records import account
from fedoperator.sites.records.audit import decisions, ledger_changes, log, uploads
from fedoperator.sites.records.ledger import location
from fedoperator.sites.records.ledger.location import Location
from fedtrain.contract import DATA_ENV
from fedtrain.contract.spending import PrivateTraining
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import Ledger, Limit, gaps

_USUAL_DELTA = 1e-5
"""Only a consent's entry has a delta, and a consent need not demand a budget."""


@dataclass(frozen=True, slots=True)
class Loss:
    """What one ledger lacks. `limit` is None unless the owner must set it again, and `first`
    is the gap that the first of the `remedies` is about, if any."""

    limit: Limit | None
    trainings: Sequence[str]
    remedies: Sequence[str]
    first: gaps.Gap | None = None

    def describe(self) -> str:
        lost = [f"your limit of epsilon {self.limit.epsilon:.15g}"] if self.limit else []
        lost += [f"updates of {join_first(self.trainings, 3)}"] if self.trainings else []
        return (
            f"The ledger lacks {' and '.join(lost)}, which the audit log has. Work on its people's "
            "data waits until you restore or repair it."
        )

    def summarize(self) -> str:
        return f"{self.describe()} `fedtrain privacy show` prints the commands."


@dataclass(frozen=True, slots=True, kw_only=True)
class DataUse:
    """The data that a training has read under a ledger; see `charged_data` for its name."""

    consent: str
    uid: str
    ledger: str
    data: str | None

    @classmethod
    def from_consent(cls, entry: log.Entry) -> Self:
        give, allow = entry.get("give", {}), entry.get("allow", {})
        folder = (allow.get("env", {}) | give.get("env", {})).get(DATA_ENV)
        return cls(
            consent=decisions.name_consent(entry),
            uid=str(entry.get("uid")),
            ledger=give.get("ledger", DEFAULT_LEDGER),
            data=f"pvc/{give['data']['claimName']}" if "data" in give else folder,
        )


@dataclass(slots=True)
class Logged:
    """What the log says up to `mark`.

    Args:
        limits: The last limit of each ledger, also one of a part or from before the log began.
        chosen: The last limit that was set for each ledger as a whole.
        consents: The last consent, by the training's uid and the participant.
        sent: The last update and its part, by the ledger, the training's uid and the participant.
        uses: What the tasks have trained on, by the training's uid.
        counts_linked: For each training's uid, whether its first task has named its ledger, and so
            has counted the other ledgers of its data.
        unbounded: The first round with an update that had no budget, by the training's uid.
    """

    mark: log.Mark = log.START
    limits: dict[str, Limit] = field(default_factory=dict)
    chosen: dict[str, Limit] = field(default_factory=dict)
    consents: dict[tuple[str, str], log.Entry] = field(default_factory=dict)
    sent: dict[tuple[str, str, str], tuple[PrivateTraining, str]] = field(default_factory=dict)
    uses: dict[str, set[DataUse]] = field(default_factory=dict)
    counts_linked: dict[str, bool] = field(default_factory=dict)
    unbounded: dict[str, int] = field(default_factory=dict)

    def list_uses(self) -> Iterator[DataUse]:
        """A training whose tasks are older than the log is known only by its consent."""
        for (uid, _), consent in self.consents.items():
            yield from self.uses.get(uid) or [DataUse.from_consent(consent)]

    def add(self, entry: log.Entry) -> None:
        event, who = entry["event"], (str(entry.get("uid")), str(entry.get("participant")))
        try:
            if event in (ledger_changes.LIMIT_SET, ledger_changes.MOVED):
                name = str(entry["ledger"])
                self.limits[name] = Limit(epsilon=entry["epsilon"], delta=entry["delta"])
                if event == ledger_changes.LIMIT_SET and "part" not in entry:
                    self.chosen[name] = self.limits[name]
            elif event in (decisions.GIVEN, decisions.CHANGED):
                self.consents[who] = entry
            elif event == "task" and entry["role"] == "Train":
                self._add_task(entry, *who)
            elif event == uploads.EVENT and uploads.has_budget(entry):
                self._add_result(entry, *who)
            elif event == uploads.EVENT and uploads.classify(entry) is uploads.Kind.UPDATE:
                self.unbounded.setdefault(who[0], uploads.read_count(entry, "round"))
        except KeyError, TypeError, ValueError, AttributeError:
            return  # no agent wrote this entry, and `site log --verify` reports a changed one

    def _add_task(self, entry: log.Entry, uid: str, participant: str) -> None:
        use = DataUse.from_consent(self.consents[uid, participant])
        use = replace(use, data=entry.get("data") or use.data)
        self.uses.setdefault(uid, set()).add(use)
        if not entry.get("probe"):
            self.counts_linked.setdefault(uid, "ledger" in entry)

    def _add_result(self, entry: log.Entry, uid: str, participant: str) -> None:
        consent = self.consents.get((uid, participant), {})
        give, budget = consent.get("give", {}), consent.get("allow", {}).get("budget", {})
        name, claim = str(give.get("ledger", DEFAULT_LEDGER)), give.get("scratch")
        is_shared = entry.get("noise") == "shared"
        # If the entry has no budget, or its ledger no limit, a pod may have charged only its claim.
        is_at_site = claim is None or ("budget" in entry and (is_shared or name in self.limits))
        epsilon = entry.get("budget", budget.get("epsilon"))
        if uploads.classify(entry) is uploads.Kind.UPDATE and is_at_site and epsilon is not None:
            training = PrivateTraining(
                name=entry["training"],
                uid=uid,
                epsilon=epsilon,
                delta=budget.get("delta", _USUAL_DELTA),
                shares_noise=is_shared,
                accepted={participant: (entry["round"], entry["attempt"])},
            )
            training.check()
            part = participant if claim is None else str(claim["claimName"])
            self.sent[name, uid, participant] = training, part


_last_read: dict[Path, Logged] = {}
"""The agent asks at every poll, so only new entries are read. A mark identifies the log too."""


def find_losses(root: Path, ledgers: Mapping[str, Ledger] | None = None) -> dict[str, Loss]:
    """The loss of each ledger that has one, by its name. Raises LedgerError and OSError.

    ledgers: all of the site's. Only the agent can pass them, since it sends nothing in between.
    """
    losses = _find_own_losses(root, ledgers)
    for other in account.list_sharing(root)[1:]:
        for name, loss in _find_own_losses(other, None).items():
            # Only that membership can charge its training, with the command in the remedy.
            losses.setdefault(name, replace(loss, first=None))
    return losses


def _find_own_losses(root: Path, ledgers: Mapping[str, Ledger] | None) -> dict[str, Loss]:
    logged = read_log(root)
    names = sorted(logged.limits.keys() | {name for name, _, _ in logged.sent})
    if ledgers is None:
        ledgers = {
            one.name: ledger.read(one.folder) for one in location.list_ledgers(root) if names
        }
    parts = [part for known in ledgers.values() for part in known.site]
    losses = {}
    for name in names:
        known = ledgers.get(name) or Ledger(folder=Location(root, name).folder)
        if (loss := _compare(logged, name, known, parts)).remedies:
            losses[name] = loss
    return losses


def find_chosen_limit(entries: Iterable[log.Entry], name: str) -> Limit | None:
    """The last limit that was set for the ledger `name` as a whole."""
    logged = Logged()
    for entry in entries:
        logged.add(entry)
    return logged.chosen.get(name)


def has_taught_without_budget(root: Path, start: StartingModel | None) -> bool:
    """Whether the site is known to have sent an update without a budget for this model."""
    if start is None or start.uid is None or start.round is None:
        return False
    try:
        first = read_log(root).unbounded.get(start.uid)
    except OSError:  # the agent reports that, and the request says that it may have
        return False
    return first is not None and first <= start.round


def _compare(logged: Logged, name: str, known: Ledger, parts: Sequence[Ledger]) -> Loss:
    limit = logged.chosen.get(name) or logged.limits.get(name)
    # A backup may have an earlier, higher limit.
    if any(one.is_within(logged.chosen.get(name, one)) for one in known.owner_limits):
        limit = None
    trainings, found = set(), []
    for (where, uid, participant), (training, own) in logged.sent.items():
        if where == name:
            partners = {part for key, (_, part) in logged.sent.items() if key[1] == uid} - {own}
            candidates = [part for part in parts if part.folder.name not in partners]
            for gap in gaps.find([training], participant, known, candidates, limit):
                trainings.add(training.name)
                found.append(gap)
    remedies = [gap.message for gap in found]
    # The remedy for a whole training begins with the limit, if the ledger has none.
    is_advised = not known.owner_limits and any(gap.chargeable for gap in found)
    if limit is not None and not is_advised:
        advice = f"restore the ledger, or {gaps.advise_limit(known, limit)}"
        return Loss(limit, sorted(trainings), [advice, *remedies])
    return Loss(limit, sorted(trainings), remedies, found[0] if found else None)


def read_log(root: Path) -> Logged:
    logged = _last_read.get(root) or Logged()
    if logged.mark != log.START and log.has_entry(root, mark := logged.mark):
        if new := list(itertools.takewhile(lambda one: one[0] != mark, log.read_backwards(root))):
            logged = copy.deepcopy(logged)  # another thread may be reading it
            logged.mark = new[0][0]
            for _, added in reversed(new):
                logged.add(added)
    else:
        logged = Logged()
        for line in log.read_lines(root):
            if (entry := log.parse(line)) is not None:
                logged.add(entry)
                logged.mark = log.Mark(entry["number"], log.hash_line(line))
    _last_read[root] = logged
    return logged
