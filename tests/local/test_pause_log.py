"""`fedtrain run` knows for how long it has really run, however it was stopped."""

from datetime import UTC, datetime, timedelta

import pytest

from fedoperator.common import pauses
from fedoperator.local.pause_log import PauseLog
from fedoperator.runtime.run_directory import RunDir


def at(seconds):
    return datetime(2027, 1, 1, tzinfo=UTC) + timedelta(seconds=seconds)


def run(folder, *seconds, warn=pytest.fail):
    log = PauseLog(RunDir(folder), at(seconds[0]), warn)
    for second in seconds:
        log.note_alive(at(second))
    return log


def test_neither_a_sleep_nor_the_time_between_two_runs_counts(tmp_path):
    run(tmp_path, *range(21), *range(500, 531))
    log = run(tmp_path, *range(9000, 9006))
    assert pauses.measure(at(0), at(9005), log.pauses) == timedelta(seconds=55)
    assert pauses.find_end(at(0), timedelta(seconds=60), log.pauses) == at(9010)
    assert pauses.find_end(at(0), timedelta(seconds=15), log.pauses) == at(15)
    log.forget_before(at(510))
    assert log.pauses == (pauses.Pause(start=at(530), end=at(9000)),)


@pytest.mark.parametrize("is_damaged", [False, True])
def test_deadlines_start_over_without_a_log(tmp_path, is_damaged):
    if is_damaged:
        (tmp_path / "pauses.json").write_text("{")
    warnings = []
    log = run(tmp_path, 9000, warn=warnings.append)
    assert pauses.find_end(at(0), timedelta(seconds=60), log.pauses) == at(9060)
    assert len(warnings) == is_damaged


def test_a_clock_that_was_ahead_does_not_turn_deadlines_off(tmp_path):
    log = run(tmp_path, 0, 1, 9000, 2, 3)
    assert pauses.find_end(at(3), timedelta(seconds=60), log.pauses) == at(63)


def test_time_passes_for_a_run_whose_every_reconciliation_is_slow(tmp_path):
    log = run(tmp_path, *range(0, 401, 4))
    assert pauses.measure(at(0), at(400), log.pauses) == timedelta(seconds=300)
