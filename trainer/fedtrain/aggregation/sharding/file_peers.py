"""Several processes share one aggregation: each process reads, sums and writes its own tensors.

The processes, called shards, exchange files in the folder `global/<r>/.tmp-<n>-shards/`, since they
share no storage but the exchange volume. Each shard creates a mark, an empty file, when it starts,
and touches the mark while it works. After every pass over the updates, each shard writes a report
and waits for the reports of the other shards. All shards decide from the same reports, so they
decide the same.

No shard ever replaces a complete report. If a shard's pod starts twice, the second pod finds the
reports of the first pod, and must compute equal reports. The names of marks and reports contain a
fingerprint of the task, so shards never read the files of another task.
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

from fedtrain.aggregation.pass_report import PassReport
from fedtrain.aggregation.sharding.merge import MergedPublication
from fedtrain.aggregation.sharding.peers import AlreadyPublished, UnpublishedFolder
from fedtrain.common import atomic, backoff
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
"""Seconds after which a shard that does not touch its mark counts as failed. `PEER_TIMEOUT` is long
because a new pod may wait for a node and an image.
"""

_MIN_DELAY, _MAX_DELAY = 0.01, 1.0
_LOG_INTERVAL = 30.0
_LINGER = 15.0
"""Seconds that a shard waits before it exits after the failure of another shard.

Kubernetes ends all pods of the Job when the first one fails. The shard that failed by itself must
exit first, because only its exit code says why. If another pod failed, `fedtrain.launch` also waits
before it exits.
"""

_GONE = frozenset({errno.ENOENT, errno.ESTALE})


class FilePeers:
    """The link from shard `index` to the task's other shards; a context manager around its work.

    patience: seconds after which another shard that does not touch its mark counts as failed.
    Raises ContractError (BadTask) if the task has no shard `index`.
    """

    def __init__(
        self, task: AggregateTask, root: Path, index: int, *, timeout: float = PEER_TIMEOUT
    ) -> None:
        if not 0 <= index < task.shards:
            message = f"there is no shard {index} of {task.shards}; the first one is 0"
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
        """Remove this shard's mark, the file that shows that the shard is running.

        If the shard's report is missing, other shards then know that the shard failed.
        """
        self._ended.set()
        if self._heartbeat is not None:
            self._heartbeat.join()
        self._heartbeat_path(self.index).unlink(missing_ok=True)

    def all_gather(self, number: int, report: PassReport) -> list[PassReport]:
        """Share `report` with all shards; return the reports of all shards, in order of index.

        If this shard's pod was restarted, the result holds the report that the first pod wrote.
        number: the pass over the updates that `report` is about. Raises TryAgain if another shard
        is silent (ShardMissing) or failed (ShardFailed), or if the first pod wrote another report
        (ShardDiffers). Raises Over if the model is already published.
        """
        if self._since is None:
            # Start a second thread only after the check of receipts, which forks: a process that
            # forks may have only one thread.
            self._since = time.monotonic()
            self._heartbeat = threading.Thread(
                target=self._send_heartbeats, name="beat", daemon=True
            )
            self._heartbeat.start()
        with self._detect_published():
            first = self._write_report(number, report)
            if first.claims != report.claims or (first.complete and first.hashes != report.hashes):
                message = f"pass {number}: shard {self.index} had another result in an earlier run"
                raise TryAgain("ShardDiffers", message)
            return self._wait_for_reports(number, first)

    @contextlib.contextmanager
    def publication(self) -> Iterator[UnpublishedFolder]:
        """The folder into which all shards write their files.

        Raises Over if the first shard meanwhile publishes the files from an earlier run of this
        shard.
        """
        with (
            self._detect_published(),
            MergedPublication(self._output, self._folder / "files") as place,
        ):
            yield place

    def _write_report(self, number: int, report: PassReport) -> PassReport:
        """Write this shard's report, unless an earlier pod did; return the written report."""
        path = self._report_path(number, self.index)
        if (first := _read_report(path)) is not None:
            return first
        text = report.to_json()
        with atomic.stage_file(path, f"{_checksum(text)}\n{text}", fsync=True) as staged:
            try:
                os.link(staged, path)
            except FileExistsError:
                if (first := _read_report(path)) is not None:
                    return first
                os.replace(staged, path)  # the existing report is damaged, so no shard has used it
            except OSError:
                rename_without_replacing(staged, path)  # some file systems have no hard links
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
        """Read the reports of the other shards into `reports`.

        `_read_reports` lists the folder, since an NFS client caches for long that a single file is
        missing.
        """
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
        """Raise TryAgain if a shard failed, never started, or has not touched its mark for long."""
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
            raise self._missing_error(index, "gave no sign of life for")

    def _missing_error(self, index: int, what: str) -> TryAgain:
        message = f"shard {index} of {self.count} {what} {self._timeout:.0f} s"
        return TryAgain("ShardMissing", message)

    @contextlib.contextmanager
    def _detect_published(self) -> Iterator[None]:
        """Raise Over if the shared folder is gone because the model is already published."""
        try:
            yield
        except OSError as error:
            if error.errno not in _GONE:
                raise
            if self._is_published():
                raise AlreadyPublished from None
            if self._folder.exists():
                raise  # the shared folder exists, but another file is missing
            message = f"{self._folder.name} was removed: a later aggregation has begun"
            raise TryAgain("ShardsDispersed", message) from None

    def _is_published(self) -> bool:
        """Whether the new model is published; a published folder appears with all its files.

        `_is_published` lists the parent folder, since an NFS client caches that a folder is
        missing.
        """
        return self._output.name in os.listdir(self._output.parent)

    def _send_heartbeats(self) -> None:
        while not self._ended.wait(min(15.0, self._timeout / 8)):
            try:
                os.utime(self._heartbeat_path(self.index))
            except FileNotFoundError:
                return  # the shared folder is gone, so the aggregation is over
            except OSError as error:
                log(f"cannot tell the other shards that this one is alive: {error}")

    def _report_path(self, number: int, index: int) -> Path:
        return self._folder / f"report-{number}-{index}-{self._task}.json"

    def _heartbeat_path(self, index: int) -> Path:
        return self._folder / f"started-{index}-{self._task}"


def _read_report(path: Path) -> PassReport | None:
    """The report in the file `path`, or None if the file is missing or incomplete."""
    try:
        checksum, _, text = path.read_text(encoding="utf-8").partition("\n")
    except (FileNotFoundError, UnicodeDecodeError):
        return None
    return PassReport.from_json(text) if checksum == _checksum(text) else None


def _checksum(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
