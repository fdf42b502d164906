"""The lines that divide a log into tasks, by which `fedtrain logs` finds a round of a resident pod.

A mark has only what the task says, so it reveals nothing that a privacy budget must cover.
"""

import re
from typing import NamedTuple

from fedtrain.contract.roles import Role

_PATTERN = re.compile(
    rf"fedtrain: === ({'|'.join(Role)}), round (\d{{1,9}}), attempt (\d{{1,9}})( failed)? ==="
)


class LogMark(NamedTuple):
    """Where a task begins, or where it has `failed` in a process that continues, such as a hub."""

    role: Role
    round: int
    attempt: int
    failed: bool = False

    def format(self) -> str:
        outcome = " failed" if self.failed else ""
        return f"fedtrain: === {self.role}, round {self.round}, attempt {self.attempt}{outcome} ==="


def find_log_mark(line: str) -> LogMark | None:
    """The mark anywhere in a line, because a progress bar or another rank may share that line."""
    if (found := _PATTERN.search(line)) is None:
        return None
    return LogMark(Role(found[1]), int(found[2]), int(found[3]), failed=bool(found[4]))
