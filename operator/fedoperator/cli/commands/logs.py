"""`fedtrain logs NAME`: print a round's logs, from pods or from a local run."""

import argparse
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from fedoperator.api.training import Training
from fedoperator.cli import own_site, parsing
from fedoperator.client import training_reader
from fedoperator.client.training_reader import ClusterSource, LocalSource, Source
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.common.files import open_regular
from fedoperator.resources.labels import (
    ATTEMPT_LABEL,
    PARTICIPANT_LABEL,
    ROLE_LABEL,
    ROUND_LABEL,
    TRAINING_LABEL,
)
from fedoperator.rounds import evaluation
from fedoperator.runtime.run_directory import RunDir
from fedtrain.contract import Role

DESCRIPTION = """\
Print the logs of the training scripts and the aggregator for one round. Resident pods
(spec.pods) log everything under the round in which they started. On a cluster, pods are kept for
the last two rounds; a local run keeps all logs in DIR/logs.

At a site, print the logs of its own scripts. If several trainings match, this shows the one that
has run last."""
_FILE_POLL_INTERVAL = 0.2
"""Seconds between two reads of the logs in a folder."""
_POD_POLL_INTERVAL = 1.0
"""Seconds between two requests for the pods of a cluster."""


def add_parser(commands: parsing.Commands) -> None:
    logs = parsing.add_command(
        commands, "logs", help="print the logs of a round", description=DESCRIPTION
    )
    own_site.add_arguments(logs)
    parsing.add_cluster_flags(logs)
    logs.add_argument(
        "--round",
        type=parsing.parse_count,
        metavar="N",
        help="round number (default: the latest round with logs)",
    )
    logs.add_argument("--participant", metavar="NAME", help="filter by participant")
    logs.add_argument("--role", choices=[str(role) for role in Role], help="filter by role")
    logs.add_argument(
        "-f", "--follow", action="store_true", help="stream new lines, including later rounds"
    )
    logs.add_argument(
        "--tail", type=parsing.parse_count, metavar="N", help="show the last N lines of each log"
    )
    logs.set_defaults(act=run)


def run(options: argparse.Namespace) -> int:
    if (own := own_site.resolve(options)) is not None:
        return _print_site_logs(own, options)
    found = training_reader.resolve(options.name, options)
    training = found.get_training()
    if options.participant is not None and training.spec.party(options.participant) is None:
        names = ", ".join(party.name for party in training.spec.parties[:10])
        what = f"{training.name} has no participant {options.participant}"
        raise UsageError(f"--participant: {what}; it has {names}")
    site = training.spec.site_for(options.participant or "")
    wanted = LogFilter(options.round, options.participant, options.role, site)

    def is_over() -> bool:
        return wanted.is_over(found, found.get_training())

    if isinstance(found, LocalSource):
        return _print_local_logs(
            found.folder,
            lambda: _list_log_files(found.folder, found.get_training()),
            is_over,
            wanted,
            options,
        )
    assert isinstance(found, ClusterSource)
    return _print_pod_logs(found, is_over, wanted, options)


def _print_site_logs(site: own_site.Site, options: argparse.Namespace) -> int:
    parties = [consent.name.partition(".")[::2] for consent in site.consents]
    if options.participant is not None:
        known = ", ".join(sorted({name for _, name in parties})) or "none"
        if not (parties := [party for party in parties if party[1] == options.participant]):
            raise UsageError(f"--participant: {options.participant} is not one of {known}")
    if site.server is not None:
        ((training, participant),) = parties
        wanted = LogFilter(options.round, participant, options.role)
        return _print_pod_logs(ClusterSource(site.server, training), lambda: False, wanted, options)
    folder = site.folder
    assert folder is not None
    uid, training = _find_last_training(folder, parties)
    names = [consent.name.partition(".")[2] for consent in site.consents]
    chosen = {participant for name, participant in parties if name == training}

    def list_logs() -> Iterator[LogSource]:
        for path in sorted(folder.logs.glob(f"{uid}.*.log")):
            log = parse_file_name(path.name.partition(".")[2], training, names)
            if log is not None and log.participant in chosen:
                yield replace(log, name=path.name)

    if len({name for name, _ in parties}) > 1:
        other = f"fedtrain logs TRAINING {site.flags}"
        print(f"these are the logs of {training}; for others, run `{other}`", file=sys.stderr)
    wanted = LogFilter(options.round, options.participant, options.role)
    return _print_local_logs(folder, list_logs, lambda: not folder.is_locked, wanted, options)


def _find_last_training(folder: RunDir, parties: list[tuple[str, str]]) -> tuple[str, str]:
    """The uid and name of the training with the newest log of one of the (training, participant)
    pairs. A site's logs are named like those of a local run, after the uid and a dot."""
    found = []
    for path in folder.logs.glob("*.*.log"):
        uid, _, rest = path.name.partition(".")
        for training, participant in parties:
            log = parse_file_name(rest, training, [participant])
            if log is not None and log.participant and rest.startswith(f"{training}-"):
                found.append((path.lstat().st_mtime_ns, uid, training))
    if not found:
        what = f"{folder.logs} has no logs of this training"
        if any(folder.logs.glob("*.*.log")):
            what += ", or only some with shortened names"
        raise UsageError(f"{what}; `fedtrain describe` shows what the site is waiting for")
    return max(found)[1:]


@dataclass(frozen=True, slots=True)
class LogFilter:
    """Which logs to show; None matches anything. `site` is where the participant trains."""

    round: int | None
    participant: str | None
    role: str | None
    site: str | None = None

    def select(self, found: Iterable["LogSource"]) -> list["LogSource"]:
        """The logs in `found` that the user asked for, older attempts first."""
        fitting = (
            log
            for log in found
            if self.round in (None, log.round)
            and self.participant in (None, log.participant)
            and self.role in (None, log.role)
        )
        return sorted(fitting, key=lambda log: (log.attempt, log.role, log.participant, log.name))

    def newest_round(self, found: list["LogSource"]) -> int:
        """The latest round with a matching log. Raises UsageError if there is none."""
        numbers = {log.round for log in self.select(found)}
        if not numbers:
            there = sorted({log.round for log in replace(self, round=None).select(found)})[-10:]
            who = " ".join(filter(None, [self.role, self.participant]))
            what = f"there are no logs{f' of {who}' if who else ''} of round {self.round or 0}"
            known = ", ".join(map(str, there)) or "none"
            if self.role in ("aggregate", "gather"):
                what += " (with resident pods the hub aggregates: --role prepare)"
            if self.site is not None:
                what += f" (the agent of {self.site} keeps its logs)"
            raise UsageError(f"{what}; rounds with logs: {known}")
        return max(numbers)

    def is_over(self, found: Source, training: Training) -> bool:
        """Whether no more processes will start whose logs the user has asked for."""
        if training.status.terminal or self.round is None or training.status.round <= self.round:
            return training.status.terminal
        # A round's model may still be evaluated while the next round trains.
        record = found.get_round(training, self.round)
        return record is None or not evaluation.is_pending(training, self.round, record.status)


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSource:
    """One process's log; `name` is that of the log file or the pod."""

    name: str
    role: str
    round: int
    participant: str
    attempt: int
    started: bool = True

    @property
    def label(self) -> str:
        return " ".join(filter(None, [self.role, self.participant]))


def _print_local_logs(
    folder: RunDir,
    list_logs: Callable[[], Iterable[LogSource]],
    is_over: Callable[[], bool],
    wanted: LogFilter,
    options: argparse.Namespace,
) -> int:
    first, tail = wanted.newest_round(list(list_logs())), options.tail
    read: dict[str, int] = {}
    while True:
        # Check for the end first, or lines written just after the read could be missed.
        over = not options.follow or is_over()
        logs = [log for log in wanted.select(list_logs()) if log.round >= first]
        for log in logs:
            path, begin = folder.logs / log.name, read.get(log.name, 0)
            try:
                with open_regular(path) as file:
                    file.seek(begin)
                    text = file.read()
            except OSError as error:
                raise UsageError(f"{path} cannot be read: {error.strerror}") from error
            # While a process still writes its log, print whole lines only.
            text = text if over else text[: text.rfind(b"\n") + 1]
            read[log.name] = begin + len(text)
            lines = text.decode(errors="replace").splitlines()
            if tail is not None:
                lines = lines[max(0, len(lines) - tail) :]
            _print(_label(log, logs, options), lines)
        if over:
            if not any(read.values()):
                print(f"the logs of round {first} are empty", file=sys.stderr)
            return 0
        tail = None  # --tail applies only to the first read of the logs
        time.sleep(_FILE_POLL_INTERVAL)


def _list_log_files(folder: RunDir, training: Training) -> Iterator[LogSource]:
    """A local run's logs, named like `digits-train-3-north-1[-NODE].log`."""
    names = [party.name for party in training.spec.parties]
    for path in sorted(folder.logs.glob("*.log")):
        found = parse_file_name(path.name, training.name, names)
        if found is not None:
            yield found


def parse_file_name(file: str, training: str, names: list[str]) -> LogSource | None:
    """Returns None if the name was shortened or does not belong to a workload's log."""
    rest = Path(file).stem.removeprefix(f"{training}-")
    role, _, rest = rest.partition("-")
    number, _, rest = rest.partition("-")
    who = max((n for n in names if rest.startswith(f"{n}-")), key=len, default="")
    attempt = rest.removeprefix(who).lstrip("-").partition("-")[0]
    if role not in {str(r) for r in Role} or not number.isdigit() or not attempt.isdigit():
        return None
    return LogSource(name=file, role=role, round=int(number), participant=who, attempt=int(attempt))


def _print_pod_logs(
    found: ClusterSource,
    is_over: Callable[[], bool],
    wanted: LogFilter,
    options: argparse.Namespace,
) -> int:
    pods = _list_pod_logs(found)
    if not pods:
        raise UsageError(f"{found.name} has no pods now; pods are kept for two rounds")
    first = wanted.newest_round(pods)
    query = {} if options.tail is None else {"tailLines": str(options.tail)}
    if options.follow:
        return _follow_pod_logs(found, is_over, wanted, first, options, query | {"follow": "true"})
    logs = [log for log in wanted.select(pods) if log.round == first]
    for log in logs:
        if log.started:
            for line in _stream_lines(found, log, query):
                _print(_label(log, logs, options), [line])
        else:
            print(f"{log.name} has not started; see `fedtrain describe`", file=sys.stderr)
    return 0


def _follow_pod_logs(
    found: ClusterSource,
    is_over: Callable[[], bool],
    wanted: LogFilter,
    first: int,
    options: argparse.Namespace,
    query: dict[str, str],
) -> int:
    """Stream all matching logs until they end. Returns 1 if a connection was lost, else 0."""
    from fedoperator.client.kube import ApiError

    print_lock, lost = threading.Lock(), list[str]()
    threads: dict[str, threading.Thread] = {}

    def follow(log: LogSource, label: str, query: dict[str, str]) -> None:
        try:
            for line in _stream_lines(found, log, query):
                with print_lock:
                    _print(label, [line])
        except ApiError as error:
            if error.status != 404:  # status 404 means that the pod was deleted
                lost.append(log.name)
                print(f"{log.name}: {error}", file=sys.stderr)

    while True:
        over = is_over()
        logs = [log for log in wanted.select(_list_pod_logs(found)) if log.round >= first]
        for log in logs:
            if log.started and log.name not in threads:
                label = _label(log, logs, options)
                thread = threading.Thread(target=follow, args=(log, label, query), daemon=True)
                threads[log.name] = thread
                thread.start()
        if over:
            break
        query = {"follow": "true"}  # --tail applies only to the first request for logs
        time.sleep(_POD_POLL_INTERVAL)
    for thread in threads.values():
        thread.join()
    return 1 if lost else 0


def _list_pod_logs(found: ClusterSource) -> list[LogSource]:
    selector = f"{TRAINING_LABEL}={found.name},{ROLE_LABEL}"
    pods = found.server.list(found.server.core_path("pods"), labelSelector=selector)
    return [log for log in map(parse_pod, pods) if log is not None]


def _stream_lines(found: ClusterSource, log: LogSource, query: dict[str, str]) -> Iterator[str]:
    query = {**query, "container": log.role}  # webhooks may add containers to the pod
    lines = found.server.stream_lines(
        f"{found.server.core_path('pods', log.name)}/log", None, **query
    )
    return (line.decode(errors="replace") for line in lines)


def parse_pod(pod: dict[str, Any]) -> LogSource | None:
    """The log of a pod, or None if a user changed the pod's labels by hand."""
    labels = pod["metadata"]["labels"]
    try:
        return LogSource(
            name=pod["metadata"]["name"],
            role=labels[ROLE_LABEL],
            round=int(labels.get(ROUND_LABEL, 0)),
            participant=labels.get(PARTICIPANT_LABEL, ""),
            attempt=int(labels.get(ATTEMPT_LABEL, 1)),
            started=_has_started(pod),
        )
    except ValueError:
        return None


def _has_started(pod: dict[str, Any]) -> bool:
    statuses = pod.get("status", {}).get("containerStatuses", [])
    return any("waiting" not in status.get("state", {}) for status in statuses)


def _label(log: LogSource, logs: list[LogSource], options: argparse.Namespace) -> str:
    """The prefix for each line of this log; empty if it is the only log shown."""
    alone = not options.follow or (options.role and options.participant)
    return "" if alone and len(logs) == 1 else log.label


def _print(label: str, lines: list[str]) -> None:
    for line in lines:
        shown = escape.colored_line(line) if sys.stdout.isatty() else line
        print(f"{label}: {shown}" if label else shown, flush=True)
