"""Decides which parts of which logs to show. Marks divide a resident pod's log into its tasks."""

from collections import Counter
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field, replace

from fedoperator.common.errors import UsageError
from fedoperator.rounds.observed import AttemptKey
from fedtrain.contract import Role, find_log_mark

_ROLE_ORDER = list(Role)


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSource:
    """One process's log; `name` is that of the log file or the pod, and `task` is its first."""

    name: str
    task: AttemptKey
    resident: bool = False
    started: bool = True

    def may_do(self, role: Role) -> bool:
        """Whether the log's process is of the kind that does tasks of this role."""
        if not self.resident:
            return role is self.task.role
        if not self.task.participant:
            return role is Role.PREPARE or role is Role.SCORE or role.traits.aggregates
        is_same = replace(self.task, role=role).resident == self.task.resident
        return is_same and role.traits.at_participant and role.traits.may_be_resident


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """The tasks in a log.

    Attributes:
        lines: the number of lines of each task.
        leading: the task of the lines before the first mark, or None if that is unknown.
        failed: the tasks that are marked as failed.
        unmarked: whether the log may have further tasks, which no marks tell apart.
    """

    lines: Mapping[AttemptKey, int]
    leading: AttemptKey | None
    last: AttemptKey
    failed: Set[AttemptKey] = frozenset()
    unmarked: bool = False


def find_task(log: LogSource, line: str) -> tuple[AttemptKey, bool] | None:
    """The task that a line marks, and whether as failed. A script may print any line, so a mark
    counts only if this kind of pod does such tasks."""
    mark = find_log_mark(line) if log.resident else None
    if mark is None or not log.may_do(mark.role):
        return None
    return AttemptKey(mark.role, mark.round, log.task.participant, mark.attempt), mark.failed


def index(log: LogSource, lines: Iterable[str]) -> Contents:
    counts, failed = Counter[AttemptKey](), set[AttemptKey]()
    task: AttemptKey | None = None
    before = 0
    for line in lines:
        marked = find_task(log, line)
        if marked is not None:
            task, has_failed = marked
            if has_failed:
                failed.add(task)
        if task is None:
            before += 1
        else:
            counts[task] += 1
    # A pod marks even its first task, so another mark in its place means that the kubelet has
    # rotated the log.
    is_whole = next(iter(counts), log.task) == log.task
    if is_whole:
        counts[log.task] += before
    return Contents(
        lines=counts,
        leading=log.task if is_whole else None,
        last=task or log.task,
        failed=failed,
        unmarked=log.resident and task is None,
    )


@dataclass(frozen=True, slots=True)
class LogFilter:
    """Which tasks the user has asked for; None matches anything."""

    round: int | None = None
    participant: str | None = None
    role: Role | None = None

    def matches(self, task: AttemptKey) -> bool:
        return (
            self.round in (None, task.round)
            and self.participant in (None, task.participant)
            and self.role in (None, task.role)
        )

    def select(self, logs: Iterable[LogSource]) -> list[LogSource]:
        """The logs that may have matching tasks in any round, older attempts first."""
        fitting = (
            log
            for log in logs
            if self.participant in (None, log.task.participant)
            and (self.role is None or log.may_do(self.role))
        )
        return sorted(
            fitting,
            key=lambda log: (log.task.attempt, log.task.role, log.task.participant, log.name),
        )

    def describe(self) -> str:
        """Such as ` of train north of round 3`."""
        who = " ".join(filter(None, [self.role, self.participant]))
        number = "" if self.round is None else f" of round {self.round}"
        return f" of {who}{number}" if who else number


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """What to print.

    Attributes:
        tasks: the tasks to print of each log. An unmarked log has only its first task.
        round: the round from which on --follow prints all matching tasks.
    """

    tasks: Mapping[LogSource, Set[AttemptKey]] = field(default_factory=dict)
    round: int = 0


def select_round(
    logs: Mapping[LogSource, Contents], wanted: LogFilter, current: int | None, hint: str
) -> Selection:
    """The matching tasks of the wanted round, or of the latest one. Raises UsageError.

    Args:
        current: the training's round, if it is known.
        hint: where else the logs may be, for the error.
    """
    rounds = _list_rounds(logs.values(), wanted)
    number = wanted.round
    if number is None:
        first_rounds = {log.task.round for log, contents in logs.items() if contents.unmarked}
        number = max(rounds | first_rounds, default=0)
    in_round = replace(wanted, round=number)
    has_begun = current is None or number <= current
    tasks: dict[LogSource, set[AttemptKey]] = {}
    for log, contents in logs.items():
        matching = {task for task in contents.lines if in_round.matches(task)}
        if contents.unmarked and has_begun and _may_have_round(log, number, logs):
            tasks[log] = {log.task}
        elif matching:
            tasks[log] = matching
    if not tasks:
        known = ", ".join(map(str, sorted(rounds)[-10:])) or "none"
        raise UsageError(f"there are no logs{wanted.describe()}{hint}; rounds with logs: {known}")
    return Selection(tasks=tasks, round=number)


def _list_rounds(logs: Iterable[Contents], wanted: LogFilter) -> set[int]:
    """The rounds that have a task of the wanted participant and role."""
    any_round = replace(wanted, round=None)
    rounds: set[int] = set()
    for contents in logs:
        rounds.update(task.round for task in contents.lines if any_round.matches(task))
    return rounds


def select_failures(
    logs: Mapping[LogSource, Contents], failed: Set[AttemptKey], wanted: LogFilter, hint: str
) -> Selection:
    """The last matching failure of each participant. Raises UsageError.

    Args:
        failed: the workloads that have failed. A resident one has failed in its last task.
    """
    failures: list[tuple[AttemptKey, LogSource]] = []
    for log, contents in logs.items():
        # Without marks, the failed task may be any that the pod took after its first.
        has_begun = wanted.round is None or log.task.round <= wanted.round
        may_match = contents.unmarked and has_begun
        for task in _list_failed_tasks(log, contents, failed):
            if may_match or wanted.matches(task):
                failures.append((task, log))
    if not failures:
        raise UsageError(f"there are no logs of a failure{wanted.describe()}{hint}")
    latest = _keep_latest(task for task, _ in failures)
    return Selection(tasks={log: {task} for task, log in failures if task in latest})


def _list_failed_tasks(
    log: LogSource, contents: Contents, failed_workloads: Set[AttemptKey]
) -> set[AttemptKey]:
    tasks = set(contents.failed)
    if log.task in failed_workloads or contents.last in failed_workloads:
        tasks.add(contents.last)
    return tasks


def _keep_latest(tasks: Iterable[AttemptKey]) -> set[AttemptKey]:
    """The latest of the tasks that one resident pod would do, for each such pod."""
    oldest_first = sorted(tasks, key=_order)
    latest = {task.resident: task for task in oldest_first}
    return set(latest.values())


def _may_have_round(log: LogSource, number: int, logs: Iterable[LogSource]) -> bool:
    """Whether a resident pod began by that round, and was not replaced before the round began."""
    first = log.task
    if first.round > number:
        return False
    start = _order(AttemptKey(Role.TRAIN, number, first.participant, 1))
    for other in logs:
        task = other.task
        is_same_pod = task.resident == first.resident and task.role.traits.may_be_resident
        if is_same_pod and _order(first) < _order(task) <= start:
            return False
    return True


def _order(task: AttemptKey) -> tuple[int, int, int]:
    return task.round, _ROLE_ORDER.index(task.role), task.attempt
