"""Lets shards exchange their reports through files, since they share only the exchange volume.

In `global/<r>/.tmp-<n>-shards/`, each shard keeps touching a heartbeat file while it works. After
every pass it writes a report and waits for those of the others. A complete report is never
replaced: if a shard's pod starts twice, the second must compute the same reports as the first. File
names contain a hash of the task, so shards never read the files of another task.
"""

import contextlib
import errno
import hashlib
import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Self

from fedtrain.aggregation.shard_report import PassReport
from fedtrain.aggregation.sharding.merge import MergedPublication
from fedtrain.aggregation.sharding.peers import AlreadyPublished, UnpublishedFolder
from fedtrain.common import atomic, backoff, file_status
from fedtrain.common.job_log import log
from fedtrain.contract import (
    MANIFEST_FILE,
    TEMPORARY_PREFIX,
    VERSION,
    AggregateTask,
    encode_task,
)
from fedtrain.errors import ContractError, TryAgain
from fedtrain.files.publication import make_folder, read_receipt, rename_without_replacing

PEER_TIMEOUT = 600.0
"""Seconds without a heartbeat until a shard has failed; a new pod may need a node and an image."""

_MIN_DELAY, _MAX_DELAY = 0.01, 1.0
_LOG_INTERVAL = 30.0
_LINGER = 15.0
"""Seconds that a shard waits before it exits because another shard failed.

Kubernetes ends the Job when its first pod fails, and only the original failure's exit code says
why, so that pod must exit first.
"""

_GONE = frozenset({errno.ENOENT, errno.ESTALE})


class FilePeers:
    """The `Peers` of shard `index`. Raises ContractError (BadTask) if there is no such shard.

    Use it as a context manager around the aggregation, so that the others learn when it ends.
    """

    def __init__(
        self, task: AggregateTask, root: Path, index: int, *, timeout: float = PEER_TIMEOUT
    ) -> None:
        if not 0 <= index < task.shards:
            message = f"there is no shard {index} of {task.shards}; indexes start at 0"
            raise ContractError("BadTask", message)
        self.index, self.count = index, task.shards
        self._output = root / task.output
        self._folder = self._output.parent / f"{TEMPORARY_PREFIX}{self._output.name}-shards"
        self._task = hashlib.sha256(f"{VERSION} {encode_task(task)}".encode()).hexdigest()[:16]
        self._timeout = timeout
        self._ended = threading.Event()
        self._heartbeat: threading.Thread | None = None
        self._since: float | None = None
        self._last_seen: dict[int, tuple[int, float]] = {}

    def __enter__(self) -> Self:
        if read_receipt(self._output, MANIFEST_FILE) is None:
            make_folder(self._folder)
            self._heartbeat_path(self.index).touch()
        return self

    def __exit__(self, *_: object) -> None:
        """Remove the heartbeat file, so that shards still missing our report know we failed."""
        self._ended.set()
        if self._heartbeat is not None:
            self._heartbeat.join()
        self._heartbeat_path(self.index).unlink(missing_ok=True)

    def all_gather(self, number: int, report: PassReport) -> list[PassReport]:
        """Return all shards' reports on pass `number`; after a restart, with the first pod's.

        Raises AlreadyPublished, or TryAgain if another shard is silent (ShardMissing) or failed
        (ShardFailed), or if the first pod's report differs from this one (ShardDiffers).
        """
        if self._since is None:
            # Start this thread only now, because the inspection of the updates forks.
            self._since = time.monotonic()
            self._heartbeat = threading.Thread(
                target=self._send_heartbeats, name="beat", daemon=True
            )
            self._heartbeat.start()
        with self._detect_published():
            first = self._write_report(number, report)
            if first.claims != report.claims or (first.complete and first.hashes != report.hashes):
                message = f"pass {number}: shard {self.index} got a different result earlier"
                raise TryAgain("ShardDiffers", message)
            return self._wait_for_reports(number, first)

    @contextlib.contextmanager
    def publication(self) -> Iterator[UnpublishedFolder]:
        """The folder that all shards write to. Raises AlreadyPublished."""
        # The folder stays afterwards, since other shards may still use it; pruning removes it.
        with self._detect_published():
            make_folder(self._folder / "files")
            yield MergedPublication(self._output, self._folder / "files")

    def _write_report(self, number: int, report: PassReport) -> PassReport:
        """Write this shard's report, unless an earlier pod did; return the written report."""
        path = self._report_path(number, self.index)
        if (first := _read_report(path)) is not None:
            return first
        text = report.to_json()
        with atomic.stage_file(path, f"{_checksum(text)}\n{text}", fsync=True) as staged:
            try:
                _place_file(staged, path)
            except FileExistsError:
                if (first := _read_report(path)) is not None:
                    return first
                os.replace(staged, path)  # the existing report is damaged, so no shard has used it
        return PassReport.from_json(text)

    def _wait_for_reports(self, number: int, own: PassReport) -> list[PassReport]:
        reports = {self.index: own}
        began = logged = time.monotonic()
        delays = backoff.delays(_MIN_DELAY, _MAX_DELAY)
        while True:
            self._read_reports(number, reports)
            missing = [index for index in range(self.count) if index not in reports]
            if not missing:
                return [reports[index] for index in range(self.count)]
            if self._is_published():
                raise AlreadyPublished
            now = time.monotonic()
            for index in missing:
                self._check_alive(index, number, reports, now)
            if now - logged > _LOG_INTERVAL:
                logged = now
                names = ", ".join(str(index) for index in missing[:8])
                log(f"pass {number}: waiting for shards {names} for {now - began:.0f} s")
            time.sleep(next(delays))

    def _read_reports(self, number: int, reports: dict[int, PassReport]) -> None:
        # List the folder, because NFS clients cache for a long time that a file is missing.
        names = set(os.listdir(self._folder))
        for index in range(self.count):
            path = self._report_path(number, index)
            if index not in reports and path.name in names:
                report = _read_report(path)
                if report is not None:
                    reports[index] = report

    def _check_alive(
        self, index: int, number: int, reports: dict[int, PassReport], now: float
    ) -> None:
        """Raise TryAgain if a shard has failed, never started, or stopped its heartbeat."""
        assert self._since is not None
        try:
            touched = self._heartbeat_path(index).stat().st_mtime_ns
        except FileNotFoundError:
            if index not in self._last_seen:
                if now - self._since > self._timeout:
                    raise self._missing_error(index, "has not started within") from None
                return
            # The shard may have written its last report after this process listed the folder
            self._read_reports(number, reports)
            if index not in reports:
                message = f"shard {index} of {self.count} ended without its report of pass {number}"
                time.sleep(min(_LINGER, self._timeout))
                raise TryAgain("ShardFailed", message) from None
            return
        known = self._last_seen.get(index)
        if known is None or known[0] != touched:
            self._last_seen[index] = touched, now
        elif now - known[1] > self._timeout:
            raise self._missing_error(index, "has sent no heartbeat for")

    def _missing_error(self, index: int, what: str) -> TryAgain:
        message = f"shard {index} of {self.count} {what} {self._timeout:.0f} s"
        return TryAgain("ShardMissing", message)

    @contextlib.contextmanager
    def _detect_published(self) -> Iterator[None]:
        """Raise AlreadyPublished if that is why the shared folder is gone."""
        try:
            yield
        except OSError as error:
            if error.errno not in _GONE:
                raise
            if self._is_published():
                raise AlreadyPublished from None
            if file_status.exists(self._folder):
                raise  # the shared folder exists, but another file is missing
            message = f"{self._folder.name} was removed: a later aggregation has begun"
            raise TryAgain("ShardsDispersed", message) from None

    def _is_published(self) -> bool:
        """List the parent folder, because NFS clients cache that a folder is missing."""
        return self._output.name in os.listdir(self._output.parent)

    def _send_heartbeats(self) -> None:
        while not self._ended.wait(min(15.0, self._timeout / 8)):
            try:
                os.utime(self._heartbeat_path(self.index))
            except FileNotFoundError:
                return  # the shared folder is gone, so the aggregation is over
            except OSError as error:
                log(f"cannot send a heartbeat to the other shards: {error}")

    def _report_path(self, number: int, index: int) -> Path:
        return self._folder / f"report-{number}-{index}-{self._task}.json"

    def _heartbeat_path(self, index: int) -> Path:
        return self._folder / f"started-{index}-{self._task}"


def _place_file(staged: Path, path: Path) -> None:
    """Give a file its name. Raises FileExistsError if the name is taken."""
    try:
        os.link(staged, path)
    except FileExistsError:
        raise
    except OSError:
        rename_without_replacing(staged, path)  # some file systems have no hard links


def _read_report(path: Path) -> PassReport | None:
    """The report in the file `path`, or None if the file is missing or incomplete."""
    try:
        checksum, _, text = path.read_text(encoding="utf-8").partition("\n")
    except FileNotFoundError, UnicodeDecodeError:
        return None
    return PassReport.from_json(text) if checksum == _checksum(text) else None


def _checksum(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
