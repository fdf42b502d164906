"""The logs in the folder of `fedtrain run` or of a site's agent."""

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from fedoperator.cli.commands.logs.printing import Printer
from fedoperator.cli.commands.logs.selection import LogSource
from fedoperator.common.errors import UsageError
from fedoperator.common.files import open_regular
from fedoperator.rounds.observed import AttemptKey, WorkloadState
from fedoperator.runtime import status_file
from fedoperator.runtime.run_directory import RunDir
from fedtrain.contract import Role

_POLL_INTERVAL = 0.2
"""Seconds between two reads of the logs in a folder."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FileLogs:
    """A training's logs, named like `digits-train-3-north-1[-NODE].log`.

    Attributes:
        prefix: what a site puts before the names of logs and workloads: the uid and a dot.
        has_residents: whether a local run has resident processes. A site's end in `-resident`.
        follows: whether to leave an unfinished line for a later read.
    """

    folder: RunDir
    training: str
    participants: Sequence[str]
    prefix: str = ""
    has_residents: bool = False
    follows: bool = False

    def list_logs(self) -> Iterator[LogSource]:
        for path in sorted(self.folder.logs.glob(f"{self.prefix}*.log")):
            log = parse_file_name(
                path.name.removeprefix(self.prefix), self.training, self.participants
            )
            if log is not None:
                stays = self.has_residents and log.task.role.traits.may_be_resident
                yield replace(log, name=path.name, resident=log.resident or stays)

    def list_failed(self) -> set[AttemptKey]:
        folders = self.folder.children.glob(f"{self.prefix}*")
        found = (status_file.read(path.name, self.folder) for path in folders)
        return {one.key for one in found if one is not None and one.state is WorkloadState.FAILED}

    def read(self, log: LogSource) -> list[str]:
        return self._read_lines(log, 0)[0]

    def follow(self, printer: Printer, is_over: Callable[[], bool]) -> None:
        read: dict[str, int] = {}
        while True:
            # Check for the end first, or lines written just after the read could be missed.
            over = is_over()
            for log in printer.select(self.list_logs()):
                begin = read.get(log.name, 0)
                lines, read[log.name] = self._read_lines(log, begin, is_last=over)
                for line in lines:
                    printer.feed(log, line)
            if over:
                return
            time.sleep(_POLL_INTERVAL)

    def _read_lines(
        self, log: LogSource, begin: int, *, is_last: bool = False
    ) -> tuple[list[str], int]:
        """The lines from the offset `begin`, and the offset of their end."""
        path = self.folder.logs / log.name
        try:
            with open_regular(path) as file:
                file.seek(begin)
                text = file.read()
        except OSError as error:
            raise UsageError(f"{path} cannot be read: {error.strerror}") from error
        if self.follows and not is_last:  # the process is still writing the last line
            text = text[: text.rfind(b"\n") + 1]
        return text.decode(errors="replace").splitlines(), begin + len(text)


def parse_file_name(file: str, training: str, names: Sequence[str]) -> LogSource | None:
    """Returns None if the name was shortened or does not belong to a workload's log."""
    rest = Path(file).stem.removeprefix(f"{training}-")
    role, _, rest = rest.partition("-")
    number, _, rest = rest.partition("-")
    who = max((n for n in names if rest.startswith(f"{n}-")), key=len, default="")
    attempt, _, rest = rest.removeprefix(who).lstrip("-").partition("-")
    if role not in {str(r) for r in Role} or not number.isdigit() or not attempt.isdigit():
        return None
    task = AttemptKey(Role(role), int(number), who, int(attempt))
    return LogSource(name=file, task=task, resident=rest.startswith("resident"))


def find_last_training(folder: RunDir, parties: list[tuple[str, str]]) -> tuple[str, str]:
    """The uid and name of the training with the newest log of one of the (training, participant)
    pairs at a site. Raises UsageError."""
    found = []
    for path in folder.logs.glob("*.*.log"):
        uid, _, rest = path.name.partition(".")
        for training, participant in parties:
            log = parse_file_name(rest, training, [participant])
            if log is not None and log.task.participant and rest.startswith(f"{training}-"):
                found.append((path.lstat().st_mtime_ns, uid, training))
    if not found:
        what = f"{folder.logs} has no logs of this training"
        if any(folder.logs.glob("*.*.log")):
            what += ", or only some with shortened names"
        raise UsageError(f"{what}; `fedtrain describe` shows what the site is waiting for")
    return max(found)[1:]
