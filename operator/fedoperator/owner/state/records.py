"""Turns a site's consents and the records in its agent's folder into the owner's page."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path

from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.common.file_stamps import Stamp, read_stamp
from fedoperator.common.formatting import join_first
from fedoperator.owner import folder_kinds, summary
from fedoperator.owner.cluster_site import ClusterSite
from fedoperator.owner.page.values import Ledger, SitePage
from fedoperator.owner.site import Snapshot
from fedoperator.owner.state import audit, ledgers, outcomes
from fedoperator.owner.state.requests import Describer, Draft
from fedoperator.sites.records.audit import log
from fedoperator.sites.records.ledger import spent
from fedoperator.sites.records.results.history import Entry, History

_COPY = "This is a copy of a site's records, so it says nothing about what has happened since."
_NO_LEDGER = (
    "There is no privacy ledger here. A copy from `fedtrain site log --copy` has none, and this "
    "page cannot read one that is still on a scratch claim."
)


@dataclass(slots=True)
class Records:
    """An agent's folder, or a copy of its claim. The log is verified again only after a change."""

    root: Path
    _log: tuple[list[Stamp], audit.Digest] | None = field(default=None, init=False)

    def read_log(self) -> audit.Digest:
        """Raises UsageError and OSError."""
        paths = [*(self.root / log.FOLDER).glob("*"), *(self.root / "consents").glob("*.yaml")]
        stamps = [read_stamp(path) for path in sorted(paths)]
        if self._log is None or self._log[0] != stamps:
            self._log = stamps, audit.Digest.read(self.root)
        return self._log[1]


def describe_site(
    snapshot: Snapshot,
    records: Records | None,
    checks: Mapping[str, str],
    *,
    is_live: bool,
    drafts: Sequence[Draft] = (),
) -> SitePage:
    """The page, with a gap for each kind of record that cannot be read. See `Describer`."""
    site = snapshot.site
    gaps = [f"The consent {name} is invalid, so it allows nothing." for name in snapshot.errors]
    if is_live:  # an error may quote the value of a variable
        gaps = [f"{gap} {error}" for gap, error in zip(gaps, snapshot.errors.values(), strict=True)]
    is_copy = site.folder is not None and folder_kinds.is_copy(site.folder.root)
    gaps += [_COPY] if is_copy else []
    digest, known, history, lost = None, None, {}, {}
    if records is not None:
        # The log comes first, so that the ledgers have a charge for each of its updates.
        try:
            digest = records.read_log()
        except (UsageError, OSError) as error:
            gaps.append(f"The audit log cannot be read: {error}.")
        try:
            known = spent.read_all(records.root)
            keeps_ledgers = bool(known) or (site.folder is not None and not is_copy)
            lost = ledgers.describe_losses(records.root) if keeps_ledgers and digest else {}
        except (ledgers.LedgerError, UsageError, OSError) as error:
            gaps.append(f"The privacy ledger cannot be read: {error}.")
        if known == {} and not lost and digest is not None and digest.totals.trainings:
            known = None
            gaps.append(_NO_LEDGER)
        found = History(records.root)
        history = found.entries
        gaps += [f"The record of the training {path.stem} is damaged." for path in found.unreadable]
    root = None if records is None else records.root
    describer = Describer(
        snapshot=snapshot,
        root=root,
        log=digest,
        checks=checks,
        is_live=is_live,
        known=known,
        lost=lost,
        drafts=drafts,
    )
    page = _describe_consents(describer, history)
    page = replace(page, gaps=[escape.line(gap) for gap in gaps], ledgers=_recall_ledgers(snapshot))
    if is_copy:
        page = replace(page, is_stopped=False, is_new=False)
    exposures = {uid: entry.exposure for uid, entry in history.items()}
    if known is not None:
        names = dict(_list_names(snapshot, history))
        cards = {name: ledgers.describe(name, one, names, exposures) for name, one in known.items()}
        for name, card in lost.items():
            cards[name] = replace(card, trainings=cards.get(name, card).trainings)
        page = replace(page, ledgers=list(cards.values()))
    if digest is not None:
        charges = None if known is None else ledgers.count_charges(known)
        page = replace(page, log=audit.describe_log(digest, charges, exposures, is_live=is_live))
    if root is not None:
        ended = outcomes.collect(
            root, history, site.server.namespace if isinstance(site, ClusterSite) else None
        )
        order = {uid: index for index, uid in enumerate(digest.totals.trainings if digest else ())}
        page = replace(page, outcomes=sorted(ended, key=lambda one: -order.get(one.uid, -1)))
    return page


def _describe_consents(describer: Describer, history: Mapping[str, Entry]) -> SitePage:
    snapshot, site = describer.snapshot, describer.snapshot.site
    waiting, refused, running = [], [], []
    for consent in snapshot.consents:
        if (asked := consent.status.asked) is None:
            continue
        entry = history.get(asked.training) or Entry(name="")
        _, is_allowed = summary.describe_answer(consent)
        if consent.is_refused:
            # Allowing a training that has succeeded still fetches its model.
            if entry.stored is None and entry.phase != "Failed":
                request = describer.describe_request(consent)
                refused.append(replace(request, has_ended=entry.phase == "Succeeded"))
        elif entry.phase in outcomes.END_PHASES:
            continue
        elif is_allowed and not (summary.list_blockers(consent) or describer.review(consent)):
            is_suspended = entry.phase == "Suspended"
            running.append(describer.describe_running(consent, is_suspended=is_suspended))
        else:
            waiting.append(describer.describe_request(consent))
    if isinstance(site, ClusterSite):
        short, place = site.server.namespace, f"the namespace {site.server.namespace}"
    else:
        assert site.folder is not None
        short, place = site.folder.root.name, f"the folder {site.folder.root}"
    participants = sorted({consent.name.partition(".")[2] for consent in snapshot.consents})
    has_request = any(consent.status.asked is not None for consent in snapshot.consents)
    return SitePage(
        name=escape.line(join_first(participants, 3) or short),
        place=escape.line(place),
        now=datetime.now(UTC),
        is_stopped=site.is_stopped,
        restart=escape.line(summary.advise_start(site.folder)) if site.folder else "",
        is_cut_off=snapshot.is_cut_off,
        is_new=not (has_request or snapshot.errors or history),
        waiting=waiting,
        refused=refused,
        running=running,
        outcomes=None,
    )


def _list_names(snapshot: Snapshot, history: Mapping[str, Entry]) -> Iterator[tuple[str, str]]:
    yield from ((uid, entry.name) for uid, entry in history.items())
    for consent in snapshot.consents:
        if consent.status.asked is not None:
            yield consent.status.asked.training, consent.name.partition(".")[0]


def _recall_ledgers(snapshot: Snapshot) -> list[Ledger]:
    """What the consents say about the ledgers, for when those cannot be read."""
    said: dict[str, list[str]] = {}
    for consent in snapshot.consents:
        for name, text in consent.status.ledgers.items():
            said.setdefault(name, []).append(f"When {consent.name} last asked for work: {text}")
    return [Ledger(name=name, summary=escape.line(" ".join(one))) for name, one in said.items()]
