"""`fedtrain run` gives the same reasons for the end of a process as the operator for a Job."""

from datetime import UTC, datetime
from pathlib import Path

import pytest

from fedoperator.resources import task_result
from fedoperator.rounds.observed import AttemptKey, WorkloadStatus
from fedoperator.runtime import status_file
from fedtrain.contract import Role

CHILD = WorkloadStatus(
    key=AttemptKey(Role.TRAIN, 1, "a", 1),
    name="linear-train-1-a-1",
    created_at=datetime(2026, 1, 1, tzinfo=UTC),
)


@pytest.mark.parametrize(
    ("code", "reason"),
    [(64, "Contract"), (65, "Data"), (74, "Exchange"), (75, "TryAgain"), (1, "Failed")],
)
def test_an_exit_code_without_a_message_has_the_reason_it_has_on_a_cluster(
    tmp_path: Path, code: int, reason: str
) -> None:
    ended = status_file.finished_status(CHILD, code, tmp_path / "none", "logs/a.log")
    assert ended.problem is not None
    assert ended.problem.reason == reason == task_result.reason_for_exit_code(code)


def test_a_signal_is_reported_by_its_name(tmp_path: Path) -> None:
    ended = status_file.finished_status(CHILD, -9, tmp_path / "none", "logs/a.log")
    assert ended.problem is not None
    assert ended.problem.reason == "Killed"
    assert "SIGKILL (out of memory?)" in ended.problem.message
