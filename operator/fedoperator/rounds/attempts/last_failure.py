"""Writes and reads a task's `lastFailure`, which released versions store as one line."""

from collections.abc import Container
from dataclasses import dataclass

from fedoperator.api.task_status import TaskStatus

_LIMIT = 2048


@dataclass(frozen=True, slots=True, kw_only=True)
class LastFailure:
    """`participant` is set only if the task has since passed to another one."""

    participant: str = ""
    reason: str = ""
    message: str

    def to_text(self) -> str:
        return ": ".join([*filter(None, (self.participant, self.reason)), self.message])[:_LIMIT]


def read(task: TaskStatus, participants: Container[str] = ()) -> LastFailure:
    """Undo `to_text`, for a task that may have passed between the `participants`."""
    text = task.last_failure
    participant, _, rest = text.partition(": ")
    if participant not in participants:
        participant, rest = "", text
    reason, colon, message = rest.partition(": ")
    if not colon or not reason.isalnum():
        reason, message = "", rest
    return LastFailure(participant=participant, reason=reason, message=message)
