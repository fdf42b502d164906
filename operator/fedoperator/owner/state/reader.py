"""Reads the owner's page from a site's folder or namespace, once or again and again."""

import shutil
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from fedoperator.client.kube import KubeClient
from fedoperator.client.volumes.download import ONLY, OUTLINE
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.owner import claim_reader
from fedoperator.owner.cluster_site import ClusterSite
from fedoperator.owner.folder_site import FolderSite
from fedoperator.owner.page.values import SitePage
from fedoperator.owner.site import Snapshot
from fedoperator.owner.state.records import Records, describe_site
from fedoperator.owner.state.requests import Draft
from fedoperator.sites.records.audit import inspection, log
from fedoperator.sites.records.audit.verify import Verdict
from fedoperator.sites.records.ledger import spent
from fedoperator.sites.records.results import final_models, history
from fedoperator.sites.records.trial import files

COPY_INTERVAL = 30.0
"""The fewest seconds between two copies of a claim, each of which takes a pod."""

_IDLE_INTERVAL = 300.0  # a training can end without a change to any consent
_FIRST_WAIT = 1.0
_LEDGERS = [folder + ONLY + ",".join(spent.FILES) for folder in spent.FOLDERS]
_FOLDERS = (log.FOLDER, *_LEDGERS, history.FOLDER, final_models.FOLDER + OUTLINE)
_MISSING = "your log, your privacy ledger, your models and which trainings have ended"


class FolderReader:
    """Reads the folder of an agent without Kubernetes."""

    def __init__(self, root: Path) -> None:
        self._records = Records(root.resolve())

    def read(self, *, is_live: bool, drafts: Sequence[Draft] = ()) -> SitePage:
        """The page's values. Only those of a live page may quote a record or a script's output."""
        snapshot = FolderSite(self._records.root).take_snapshot()
        return describe_site(
            snapshot, self._records, _list_checks(snapshot), is_live=is_live, drafts=drafts
        )

    def read_log(self) -> Verdict:
        """Raises UsageError."""
        return _verify(self._records.root)

    def expire(self) -> None:
        """Do nothing, since each page is read from the folder."""

    def close(self) -> None:
        """Do nothing, since nothing was copied."""


@dataclass(frozen=True, slots=True)
class _Copy:
    records: Records
    checks: dict[str, str]
    time: datetime


class ClusterReader:
    """Reads a site's namespace. The consents are always current, and the rest comes from a copy of
    the agent's claim, which a live page renews in the background. Call `close` to delete it."""

    def __init__(self, server: KubeClient, image: str | None = None) -> None:
        self._server, self._image = server, image
        self._folder = tempfile.TemporaryDirectory(prefix="fedtrain-site-")
        self._thread = ThreadPoolExecutor(1)
        self._pending: Future[_Copy] | None = None
        self._copy: _Copy | None = None
        self._error = ""
        self._marks: object = None
        self._started = -_IDLE_INTERVAL

    def read(self, *, is_live: bool, drafts: Sequence[Draft] = ()) -> SitePage:
        """As `FolderReader.read`. Raises UsageError if the consents cannot be listed."""
        snapshot = ClusterSite(self._server).take_snapshot()
        self._renew_copy(snapshot, is_live)
        copy = self._copy
        records, checks = (None, {}) if copy is None else (copy.records, copy.checks)
        page = describe_site(snapshot, records, checks, is_live=is_live, drafts=drafts)
        gaps = list(page.gaps)
        if self._error:
            what = "cannot show" if copy is None else "may be out of date about"
            why = (
                f"It needs a temporary pod to read the agent's volume, which failed: {self._error}"
            )
            gaps.insert(0, escape.line(f"This page {what} {_MISSING}. {why}"))
        elif copy is None:
            gaps.insert(0, f"Reading {_MISSING} from the agent's volume. This takes a moment.")
        return replace(page, gaps=gaps, copied=None if copy is None else copy.time)

    def read_log(self) -> Verdict:
        """The log as it is now, which takes a pod of its own. Raises UsageError."""
        with tempfile.TemporaryDirectory(dir=self._folder.name) as root:
            try:
                claim_reader.copy_site(self._server.fork(), [log.FOLDER], Path(root), self._image)
            except OSError as error:
                raise UsageError(f"the audit log cannot be read: {error}") from error
            return _verify(Path(root))

    def expire(self) -> None:
        """Have the next page copy the claim again. Any thread may call this."""
        self._marks = None

    def close(self) -> None:
        self._thread.shutdown()  # waits, so that a running copy still deletes its pod
        self._folder.cleanup()

    def _renew_copy(self, snapshot: Snapshot, is_live: bool) -> None:
        checks, age = _list_checks(snapshot), time.monotonic() - self._started
        marks = checks, [consent.status.log for consent in snapshot.consents]
        is_new_trial = not self._error and self._copy is not None and self._copy.checks != checks
        interval = COPY_INTERVAL if marks != self._marks or self._error else _IDLE_INTERVAL
        if self._pending is None and (self._marks is None or is_new_trial or age >= interval):
            self._pending = self._thread.submit(self._copy_claim, checks, is_live)
            self._marks, self._started = marks, time.monotonic()
            if self._copy is None and not self._error:
                wait([self._pending], _FIRST_WAIT if is_live else None)
        if self._pending is None or not self._pending.done():
            return
        done, self._pending = self._pending, None
        try:
            old, self._copy, self._error = self._copy, done.result(), ""
        except (UsageError, OSError) as error:
            self._error = str(error)
        else:
            if old is not None:
                shutil.rmtree(old.records.root)

    def _copy_claim(self, checks: dict[str, str], is_live: bool) -> _Copy:
        root, now = Path(tempfile.mkdtemp(dir=self._folder.name)), datetime.now(UTC)
        folders = [*_FOLDERS, *([files.FOLDER] if is_live else [])]
        try:
            claim_reader.copy_site(self._server.fork(), folders, root, self._image)
        except UsageError, OSError:
            shutil.rmtree(root)
            raise
        return _Copy(Records(root), checks, now)


def _list_checks(snapshot: Snapshot) -> dict[str, str]:
    """The id of each consent's last trial, if that has ended."""
    reports = {consent.name: consent.status.check for consent in snapshot.consents}
    return {name: one.id for name, one in reports.items() if one and one.state != "Running"}


def _verify(root: Path) -> Verdict:
    try:
        return inspection.check_folder(root)
    except OSError as error:
        raise UsageError(f"the audit log cannot be read: {error}") from error
