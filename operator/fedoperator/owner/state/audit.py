"""Reads what the owner's page shows of the audit log."""

from collections import Counter, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from fedoperator.api.guarantee import Exposure
from fedoperator.common import escape
from fedoperator.common.formatting import truncate
from fedoperator.owner.folder_site import FolderSite
from fedoperator.owner.page.values import Log, LogLine, Sent
from fedoperator.sites.records.audit import (
    decisions,
    formats,
    inspection,
    sentences,
    trained_files,
    uploads,
)
from fedoperator.sites.records.audit.log import Entry
from fedoperator.sites.records.audit.uploads import Kind, Uploads
from fedoperator.sites.records.audit.verify import Verdict
from fedtrain.privacy.ledger import gaps

LINES_LIMIT = 500
"""The number of entries on the page. Its totals and its verdict are about all of them."""

Charges = Mapping[str, Counter[uploads.Attempt]]
"""For each training's uid, the rounds and attempts that the privacy ledgers have charged."""
Exposures = Mapping[str, Exposure | None]

_NAME_LIMIT = 100
_SHOWN_FILES = 20
_STEPS = ("task", uploads.EVENT)


@dataclass(slots=True)
class Digest:
    """What is worth keeping of a log, which may be too large to keep whole.

    Args:
        steps: The last task or result of each training and participant, by its uid and name.
        trials: The last entry about a trial, by the name of its consent.
        unlogged: The results that each consent has counted, less those in the log.
    """

    verdict: Verdict = field(init=False)
    count: int = 0
    latest: deque[Entry] = field(default_factory=lambda: deque(maxlen=LINES_LIMIT))
    totals: uploads.Totals = field(default_factory=uploads.Totals)
    steps: dict[tuple[str, str], Entry] = field(default_factory=dict)
    trials: dict[str, Entry] = field(default_factory=dict)
    unlogged: Counter[str] = field(default_factory=Counter)

    @classmethod
    def read(cls, root: Path) -> Self:
        """Verify the log in an agent's folder. Raises UsageError and OSError."""
        digest = cls()
        # The consents come first, because the agent logs a result before it counts it.
        for consent in FolderSite(root).take_snapshot().consents:
            sent = consent.status.sent
            digest.unlogged[consent.name] = sent.updates + (sent.earlier or 0)
        digest.verdict = inspection.check_folder(root, sink=digest._add)
        return digest

    def _add(self, entry: Entry) -> None:
        event = entry["event"]
        self.count += 1
        self.latest.append(entry)
        if event in _STEPS:
            self.steps[str(entry.get("uid")), str(entry.get("participant"))] = entry
        if event == uploads.EVENT:
            self.totals.add(entry)
            self.unlogged[decisions.name_consent(entry)] -= 1
        elif event == "trial":
            self.trials[decisions.name_consent(entry)] = entry


def describe_log(
    digest: Digest, charges: Charges | None, exposures: Exposures, *, is_live: bool
) -> Log:
    """charges: None if the ledgers cannot be read."""
    verdict, latest = digest.verdict, reversed(digest.totals.trainings.items())
    return Log(
        count=digest.count,
        last=str(verdict.last),
        unlogged=(+digest.unlogged).total(),
        problems=[escape.line(problem) for problem in verdict.problems],
        notes=[escape.line(note) for note in verdict.notes],
        sent=[_describe_sent(uid, one, charges, exposures) for uid, one in latest],
        lines=[describe_line(entry, is_live=is_live) for entry in reversed(digest.latest)],
    )


def describe_line(entry: Entry, *, is_live: bool = False) -> LogLine:
    quotes = [escape.lines(str(entry[name])) for name in ("error", "message") if name in entry]
    quotes += _list_files(entry)
    return LogLine(
        number=entry["number"],
        time=escape.line(formats.format_time(entry)),
        training=_shorten(entry.get("training", "")),
        round=uploads.read_count(entry, "round"),
        text=sentences.describe(entry),
        author=sentences.describe_author(entry) if is_live else "",
        is_upload=entry["event"] == uploads.EVENT,
        is_warning=sentences.is_warning(entry),
        quotes=quotes if is_live else (),
    )


def _list_files(entry: Entry) -> list[str]:
    """Only a live page shows these lines, because a saved one may leave the site."""
    shown = trained_files.list_files(entry)[:_SHOWN_FILES]
    lines = [f"{one.get('name')}  {one.get('size')} bytes  {one.get('digest')}" for one in shown]
    if shown and (more := uploads.read_count(entry, "fileCount") - len(shown)) > 0:
        lines.append(f"and {more:,} more; see `fedtrain site log --csv`")
    return list(map(escape.line, lines))


def _describe_sent(uid: str, sent: Uploads, charges: Charges | None, exposures: Exposures) -> Sent:
    due = Counter(
        attempt
        for participant, attempt in sent.noisy
        if gaps.name_whole_budget(uid, participant) not in (charges or ())
    )
    return Sent(
        name=_shorten(sent.name),
        uid=_shorten(uid),
        first=escape.line(formats.format_time(sent.first)),
        last=escape.line(formats.format_time(sent.last)),
        totals=sent,
        updates=sent.kinds[Kind.UPDATE],
        noisy=len(sent.noisy),
        uncharged=None if charges is None else (due - charges.get(uid, Counter())).total(),
        holders=_sort(sent.holders),
        scores=sent.kinds[Kind.SCORES],
        metrics=_sort(sent.metrics),
        exposure=exposures.get(uid),
    )


def _sort(names: set[str]) -> Sequence[str]:
    return sorted(map(_shorten, names))


def _shorten(name: object) -> str:
    return truncate(escape.line(str(name)), _NAME_LIMIT)
