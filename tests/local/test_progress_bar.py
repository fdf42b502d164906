"""Tests the table of a round's participants, which a terminal shows below the progress bar."""

import io
from datetime import UTC, datetime, timedelta

import rich.console

from fedoperator.api.round import FederatedRound, RoundSpec, RoundStatus, TaskStatus
from fedoperator.local import progress_bar

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def shown(*people: TaskStatus) -> list[str]:
    names = [p.name for p in people]
    record = FederatedRound(
        name="digits-00003",
        spec=RoundSpec(training="digits", round=3, invited=names),
        status=RoundStatus(participants=list(people)),
    )
    console = rich.console.Console(file=io.StringIO(), width=120, force_terminal=False)
    # Print the table without markup, as `Console.info` does.
    console.print(progress_bar.participant_table(record, NOW), markup=False)
    assert isinstance(console.file, io.StringIO)
    return [line.rstrip() for line in console.file.getvalue().splitlines()]


def test_participants_with_problems_come_first_with_the_reason() -> None:
    started = NOW - timedelta(seconds=42)
    rows = shown(
        TaskStatus(name="east", state="Reported", samples=120, seconds=3.25),
        TaskStatus(name="north", state="Running", started_at=started),
        TaskStatus(name="west", state="Retrying", attempt=2, reason="OOMKilled", message="[b] no"),
    )
    assert [row.split() for row in rows[1:]] == [
        ["west", "Retrying", "2", "OOMKilled:", "[b]", "no"],
        ["north", "Running", "1", "42"],
        ["east", "Reported", "1", "3.2", "120"],
    ]


def test_a_thousand_participants_are_shortened_to_a_dozen() -> None:
    rows = shown(*(TaskStatus(name=f"site-{n}") for n in range(1000)))
    assert len(rows) == progress_bar.MAX_ROWS + 2
    assert rows[-1] == "and 988 more"
