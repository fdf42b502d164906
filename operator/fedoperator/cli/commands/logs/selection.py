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
        if (found := find_task(log, line)) is not None:
            task = found[0]
            failed |= {task} if found[1] else set()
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

    def select(self, found: Iterable[LogSource]) -> list[LogSource]:
        """The logs that may have matching tasks in any round, older attempts first."""
        fitting = (
            log
            for log in found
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
    found: Mapping[LogSource, Contents], wanted: LogFilter, current: int | None, hint: str
) -> Selection:
    """The matching tasks of the wanted round, or of the latest one. Raises UsageError.

    Args:
        current: the training's round, if it is known.
        hint: where else the logs may be, for the error.
    """
    any_round = replace(wanted, round=None)
    rounds = {
        t.round for contents in found.values() for t in contents.lines if any_round.matches(t)
    }
    unmarked = [log for log, contents in found.items() if contents.unmarked]
    number = wanted.round
    if number is None:
        number = max(rounds | {log.task.round for log in unmarked}, default=0)
    in_round = replace(wanted, round=number)
    tasks = {
        log: matching
        for log, contents in found.items()
        if (matching := set(filter(in_round.matches, contents.lines)))
    }
    if current is None or number <= current:
        tasks |= {log: {log.task} for log in unmarked if _may_have_round(log, number, found)}
        tasks = {log: tasks[log] for log in found if log in tasks}
    if not tasks:
        known = ", ".join(map(str, sorted(rounds)[-10:])) or "none"
        raise UsageError(f"there are no logs{wanted.describe()}{hint}; rounds with logs: {known}")
    return Selection(tasks=tasks, round=number)


def select_failures(
    found: Mapping[LogSource, Contents], failed: Set[AttemptKey], wanted: LogFilter, hint: str
) -> Selection:
    """The last matching failure of each participant. Raises UsageError.

    Args:
        failed: the workloads that have failed. A resident one has failed in its last task.
    """
    failures: list[tuple[AttemptKey, LogSource]] = []
    for log, contents in found.items():
        has_failed = log.task in failed or contents.last in failed
        tasks = contents.failed | ({contents.last} if has_failed else set())
        may_match = contents.unmarked and (wanted.round is None or log.task.round <= wanted.round)
        failures += [(task, log) for task in tasks if may_match or wanted.matches(task)]
    last = {task.resident: task for task in sorted((task for task, _ in failures), key=_order)}
    if not last:
        raise UsageError(f"there are no logs of a failure{wanted.describe()}{hint}")
    return Selection(tasks={log: {task} for task, log in failures if last[task.resident] == task})


def _may_have_round(log: LogSource, number: int, logs: Iterable[LogSource]) -> bool:
    """Whether a resident pod began by that round, and was not replaced before the round began."""
    first = log.task
    start = _order(AttemptKey(Role.TRAIN, number, first.participant, 1))
    others = (other.task for other in logs if other.task.resident == first.resident)
    later = (task for task in others if task.role.traits.may_be_resident)
    is_replaced = any(_order(first) < _order(task) <= start for task in later)
    return first.round <= number and not is_replaced


def _order(task: AttemptKey) -> tuple[int, int, int]:
    return task.round, _ROLE_ORDER.index(task.role), task.attempt
