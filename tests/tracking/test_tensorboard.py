"""Writes rounds into event files, and reads the files with TensorBoard's own accumulator."""

from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from fedoperator.tracking import run_data, tensorboard
from fedoperator.tracking.sync import TrackerRejected, TrackerUnavailable, catch_up
from fedoperator.tracking.tensorboard import FILE, TensorBoardTracker
from fedtrain.common import locks
from tests.support.rounds.flawed_result import finish_flawed
from tests.support.share_imitation import mount_as
from tests.support.tracking.event_files import read

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
RUN = run_data.TrackedRun(
    uid="0123456789ab",
    name="digits",
    namespace="hospitals",
    experiment="digits",
    state="Running",
    started_at=NOON,
    finished_at=None,
    params={},
    tags={},
)


def a_step(number: int) -> run_data.Step:
    return run_data.Step(
        number=number,
        at=NOON,
        values={"global/a": 0.5 * number, run_data.STEP_MARKER: 3.0},
        tags={},
    )


def test_the_next_writer_continues_where_the_last_one_was(tmp_path: Path) -> None:
    for number in range(3):
        board = TensorBoardTracker(tmp_path, per_namespace=True)
        assert board.begin(RUN) == number
        board.send(RUN, a_step(number))
        board.abandon(RUN)
    folder = tmp_path / "hospitals" / "digits-01234567"
    assert [path.name for path in folder.iterdir()] == [FILE]
    assert read(folder)["global/a"] == [(0, 0.0), (1, 0.5), (2, 1.0)]


@pytest.mark.parametrize("left", [1, 8, 11, 12, 20, 60])
def test_an_incomplete_step_of_a_killed_writer_is_written_again(tmp_path: Path, left: int) -> None:
    board = TensorBoardTracker(tmp_path, per_namespace=False)
    board.begin(RUN)
    file = tmp_path / "digits-01234567" / FILE
    sizes = []
    for number in range(2):
        board.send(RUN, a_step(number))
        sizes.append(file.stat().st_size)
    board.abandon(RUN)
    with file.open("r+b") as torn:
        torn.truncate(sizes[0] + left)
    board = TensorBoardTracker(tmp_path, per_namespace=False)
    assert board.begin(RUN) == 1
    for number in (1, 2):
        board.send(RUN, a_step(number))
    board.abandon(RUN)
    assert read(file.parent)["global/a"] == [(0, 0.0), (1, 0.5), (2, 1.0)]


def test_a_file_that_something_else_has_damaged_is_refused_with_the_remedy(tmp_path: Path) -> None:
    board = TensorBoardTracker(tmp_path, per_namespace=False)
    board.begin(RUN)
    board.send(RUN, a_step(0))
    board.abandon(RUN)
    file = tmp_path / "digits-01234567" / FILE
    whole = file.read_bytes()
    file.write_bytes(whole[:-30] + bytes(26) + whole[-4:])
    with pytest.raises(TrackerRejected, match="is damaged; move it aside"):
        TensorBoardTracker(tmp_path, per_namespace=False).begin(RUN)
    file.rename(tmp_path / "away")
    assert board.begin(RUN) == 0
    board.abandon(RUN)


def test_a_writer_that_was_killed_before_its_first_step_starts_over(tmp_path: Path) -> None:
    board = TensorBoardTracker(tmp_path, per_namespace=False)
    board.begin(RUN)
    board.abandon(RUN)
    file = tmp_path / "digits-01234567" / FILE
    for size in (file.stat().st_size, 5, 0):
        with file.open("r+b") as torn:
            torn.truncate(size)
        board = TensorBoardTracker(tmp_path, per_namespace=False)
        assert board.begin(RUN) == 0
        board.abandon(RUN)


@pytest.mark.parametrize("kind", ["ext4", "cifs"])
def test_two_trackers_do_not_write_the_same_file(tmp_path: Path, monkeypatch, kind: str) -> None:
    mount_as(monkeypatch, tmp_path, kind)
    first, second = (
        TensorBoardTracker(tmp_path, per_namespace=False),
        TensorBoardTracker(tmp_path, per_namespace=False),
    )
    first.begin(RUN)
    with locks.hold_lock(next(tmp_path.rglob(FILE)), waits=False) as is_free:
        assert is_free == (kind == "cifs")  # where a lock would keep TensorBoard from reading
    with pytest.raises(TrackerUnavailable, match="another tracker writes to"):
        second.begin(RUN)
    first.abandon(RUN)
    assert second.begin(RUN) == 0
    second.abandon(RUN)


def test_a_folder_that_cannot_be_written_gives_a_clear_error(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(TrackerUnavailable, match=r"cannot write to .*: Not a directory"):
        TensorBoardTracker(tmp_path / "file", per_namespace=True).begin(RUN)


def test_only_some_files_of_many_trainings_are_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tensorboard, "MAX_OPEN_FILES", 3)
    writer = TensorBoardTracker(tmp_path, per_namespace=False)
    runs = [replace(RUN, uid=f"{n:08d}", name=f"t{n}") for n in range(9)]
    before = len(list(Path("/dev/fd").iterdir()))
    for number in range(2):
        for run in runs:
            assert writer.begin(run) == number
            writer.send(run, a_step(number))
    assert len(list(Path("/dev/fd").iterdir())) - before <= 3
    for run in runs:
        writer.abandon(run)
        assert read(tmp_path / f"{run.name}-{run.uid}")["global/a"] == [(0, 0.0), (1, 0.5)]


def test_the_result_is_written_once_with_its_round_and_caveats(tmp_path: Path) -> None:
    cluster = finish_flawed()
    for _ in range(2):
        board = TensorBoardTracker(tmp_path, per_namespace=False)
        folder = catch_up(cluster.training, cluster.round, board)
    shown = read(Path(folder))
    assert [step for step, _ in shown["global/accuracy"]][-3:] == [1, 2, 3]
    assert shown["result/accuracy"] == [(3, pytest.approx(0.9))]
    assert shown["model/round"] == [(3, 2)]
    assert shown["model/missing_evaluators"] == shown["model/worse_than_initial"] == [(3, 1)]
    assert "south" in shown["model/caveats"][0][1]
