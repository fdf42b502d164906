"""In-memory back-off for workloads whose creation was rejected."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from fedoperator.common import backoff
from fedoperator.rounds.observed import Problem

MAX_DELAY = timedelta(seconds=60)

QUIET_TRIES = 4
"""So many rejections by a quota on the number of Jobs, which take half a minute, do not block the
training, because the operator usually makes room by itself."""


@dataclass(frozen=True, slots=True)
class _Entry:
    problem: Problem
    tries: int
    not_before: datetime


class CreateBackoff:
    """The workloads of one training that could not be created: name of a workload → why."""

    def __init__(self) -> None:
        self._entries: dict[str, _Entry] = {}

    def problems(self) -> Mapping[str, Problem]:
        found = {}
        for name, entry in self._entries.items():
            is_quiet = entry.problem.exceeds_count and entry.tries <= QUIET_TRIES
            found[name] = replace(entry.problem, reason="") if is_quiet else entry.problem
        return found

    def is_due(self, name: str, now: datetime) -> bool:
        """Whether the workload may be created now: its back-off is over, or it has none."""
        entry = self._entries.get(name)
        return entry is None or now >= entry.not_before

    def record_failure(self, name: str, problem: Problem, now: datetime) -> bool:
        """Remember why a workload could not be created. Returns whether the reason is new."""
        old = self._entries.get(name)
        tries = old.tries + 1 if old else 1
        wait = backoff.delay(tries, timedelta(seconds=2), MAX_DELAY)
        self._entries[name] = _Entry(problem, tries, now + wait)
        ends_quiet = problem.exceeds_count and tries == QUIET_TRIES + 1
        return old is None or old.problem != problem or ends_quiet

    def record_success(self, name: str) -> None:
        self._entries.pop(name, None)

    def retain(self, names: Collection[str]) -> None:
        """Forget the workloads that are not in `names`, as the plan no longer contains them."""
        for name in self._entries.keys() - set(names):
            del self._entries[name]

    def next_retry_at(self) -> datetime | None:
        """When the operator may next try again to create a workload."""
        return min((entry.not_before for entry in self._entries.values()), default=None)
