"""Shows the progress bar of a local run on a terminal, and the round's participants below it."""

from collections.abc import Iterable
from datetime import UTC, datetime

import rich.progress
import rich.table
from rich.console import RenderableType
from rich.text import Text

from fedoperator.api.round import OPEN, FederatedRound, TaskStatus
from fedoperator.common import escape

MAX_ROWS = 12
"""Maximum number of rows in the table of participants; participants with problems come first."""

_COLORS = {"Accepted": "green", "Reported": "green", "Running": "cyan", "Retrying": "yellow"}
_COLORS |= {"Failed": "red", "Late": "red", "Rejected": "red", "Dropped": "red"}


class ProgressBar(rich.progress.Progress):
    """A progress bar above the participants of `record`, the round in progress."""

    record: FederatedRound | None = None

    def get_renderables(self) -> Iterable[RenderableType]:
        yield self.make_tasks_table(self.tasks)
        if self.record is not None and self.record.status.participants:
            yield participant_table(self.record, datetime.now(UTC))


def participant_table(record: FederatedRound, now: datetime) -> rich.table.Table:
    """Each participant's state, attempt, duration, samples and problem in a round."""
    tasks = sorted(record.status.participants, key=_sort_key)
    table = rich.table.Table(box=None, pad_edge=False)
    for head in ("participant", "state", "attempt", "seconds", "samples", "why"):
        table.add_column(head, style="" if head != "why" else "dim", no_wrap=head != "why")
    for p in tasks[:MAX_ROWS]:
        why = f"{p.reason}: {p.message}" if p.reason else p.message
        table.add_row(
            Text(escape.line(p.name)),
            Text(p.state, _COLORS.get(p.state, "")),
            str(p.attempt),
            _format_elapsed(p, now),
            "" if p.samples is None else str(p.samples),
            Text(escape.line(why[:120])),
        )
    if len(tasks) > MAX_ROWS:
        table.add_row(f"and {len(tasks) - MAX_ROWS} more")
    return table


def _sort_key(task: TaskStatus) -> tuple[int, str]:
    """Sort key that puts participants with problems first."""
    if task.state in ("Accepted", "Reported"):
        return 2, task.name
    return (1 if task.state in OPEN and not task.reason else 0), task.name


def _format_elapsed(task: TaskStatus, now: datetime) -> str:
    """Seconds that a participant's training took, or has taken until now if it still runs."""
    if task.seconds is not None:
        return f"{task.seconds:.1f}"
    if task.started_at is None or task.state != "Running":
        return ""
    return f"{(now - task.started_at).total_seconds():.0f}"
