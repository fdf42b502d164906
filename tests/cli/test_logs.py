"""Tests which lines `fedtrain logs` finds in a folder, also while a run is in progress."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from fedoperator.cli import main
from fedoperator.rounds.observed import AttemptKey, WorkloadStatus
from fedoperator.runtime import status_file
from fedoperator.runtime.run_directory import RunDir
from fedtrain.contract import Role
from tests.support.reports import a_round, a_training, accepted
from tests.support.resident_logs import mark, tasks

PATHS = os.pathsep.join(str(Path(__file__).parents[2] / name) for name in ("operator", "trainer"))
Follow = Callable[..., subprocess.Popen[str]]


class Run:
    """The folder of a simulated `fedtrain run`, with methods that write what the run's processes
    would write.
    """

    def __init__(self, root: Path) -> None:
        self.folder = RunDir(root)
        for part in (self.folder.exchange, self.folder.logs, self.folder.rounds):
            part.mkdir(parents=True)
        self.stands(phase="Training", round=1)

    def stands(self, **status: object) -> None:
        training = a_training(**status)
        self.folder.write_training(training)
        self.folder.write_status(training.status)

    def writes(self, log: str, text: str) -> None:
        with (self.folder.logs / f"digits-{log}.log").open("a") as file:
            file.write(text)

    def fails(self, role: str, number: int, name: str, attempt: int = 1) -> None:
        key = AttemptKey(Role(role), number, name, attempt)
        job = WorkloadStatus(key=key, name=f"{role}-{number}-{name}", created_at=datetime.now(UTC))
        (folder := self.folder.children / job.name).mkdir(parents=True)
        status_file.write(status_file.finished_status(job, 1, folder / "none", ""), self.folder)


@pytest.fixture
def run(tmp_path: Path) -> Run:
    return Run(tmp_path / "out")


@pytest.fixture
def follow(run: Run) -> Iterator[Follow]:
    started = []

    def start(*words: str) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "fedoperator.cli", "logs", str(run.folder.root), "-f"]
        started.append(
            subprocess.Popen(
                [*command, *words],
                env=os.environ | {"PYTHONPATH": PATHS},
                stdout=subprocess.PIPE,
                text=True,
            )
        )
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.communicate()


def test_later_rounds_are_followed_to_the_end_of_the_training(run: Run, follow: Follow) -> None:
    run.writes("train-0-north-1", "long ago\n")
    run.writes("train-1-north-1", "one\ntwo\nhal")
    process = follow("--tail", "1")
    assert process.stdout is not None
    assert process.stdout.readline() == "train north: two\n"
    run.writes("train-1-north-1", "f\n")
    run.writes("train-2-south-1", "three\nfour\n")
    run.writes("aggregate-2-1", "the end")
    run.stands(phase="Succeeded", round=2)
    rest = process.stdout.read().splitlines()
    said = ["aggregate: the end", "train north: half", "train south: four", "train south: three"]
    assert sorted(rest) == said
    assert process.wait(30) == 0


def test_a_round_that_is_named_is_followed_until_its_model_is_measured(
    run: Run, follow: Follow
) -> None:
    run.writes("train-1-north-1", "one\n")
    process = follow("--round", "1")
    assert process.stdout is not None
    assert process.stdout.readline() == "train north: one\n"
    evaluation = [{"name": "north", "state": "Running"}]
    training = a_training(phase="Training", round=2)
    run.folder.write_round(a_round(1, accepted("north"), evaluation=evaluation), training)
    run.stands(phase="Training", round=2)
    run.writes("train-2-north-1", "of the next\n")
    run.writes("evaluate-1-north-1", "good\n")
    assert process.stdout.readline() == "evaluate north: good\n"
    evaluation = [{"name": "north", "state": "Reported"}]
    run.folder.write_round(a_round(1, accepted("north"), evaluation=evaluation), training)
    assert process.communicate(timeout=30)[0] == ""


RESIDENT = {"spec": {"pods": "Resident"}, "phase": "Training"}
Show = Callable[..., tuple[list[str], str]]


@pytest.fixture
def show(run: Run, capsys: pytest.CaptureFixture[str]) -> Show:
    """Returns the lines apart from marks, and the notes, of a resident training in round 3."""
    run.stands(round=3, **RESIDENT)

    def show(*words: str, code: int = 0) -> tuple[list[str], str]:
        assert main.main(["logs", str(run.folder.root), *words]) == code
        out, err = capsys.readouterr()
        return [line for line in out.splitlines() if "===" not in line], err

    return show


def test_a_resident_log_is_divided_into_its_tasks(run: Run, show: Show) -> None:
    north = tasks("evaluate 0", "train 1", "train 2", "evaluate 1", "train 3")
    run.writes("evaluate-0-north-1", f"loading\n{north}more\n")
    run.writes("prepare-0-1", tasks("prepare 0", "aggregate 1", "aggregate 2"))
    assert show("--role=train") == (["train 3", "more"], "")
    assert show("--role=train", "--round=2", "--tail=1") == (["train 2"], "")
    assert show("--role=aggregate") == (["aggregate 2"], "")
    assert show("--round=0", "--participant=north") == (["loading", "evaluate 0"], "")
    assert show("--round=1")[0] == [
        "train north: train 1",
        "evaluate north: evaluate 1",
        "aggregate: aggregate 1",
    ]
    missing = "there are no logs of evaluate of round 2; rounds with logs: 0, 1\n"
    assert show("--role=evaluate", "--round=2", code=1) == ([], missing)


def test_a_mark_is_found_after_an_unfinished_line_but_not_for_anothers_task(
    run: Run, show: Show
) -> None:
    run.writes("train-1-north-1", tasks("train 1") + "50%" + tasks("train 2", "aggregate 3"))
    assert show() == (["train 2", "aggregate 3"], "")


def test_the_remains_of_a_rotated_log_are_not_taken_for_its_first_task(
    run: Run, show: Show
) -> None:
    run.writes("train-1-north-1", "the end of round 2\n" + tasks("train 3"))
    assert show("--round=1", code=1)[1].endswith("rounds with logs: 3\n")


def test_a_log_without_marks_is_shown_whole_if_it_may_have_the_round(run: Run, show: Show) -> None:
    run.writes("evaluate-0-north-1", "first pod\n")
    run.writes("train-2-north-2", "second pod\n")
    note = "digits-train-2-north-2.log does not mark its rounds, so this is its whole log\n"
    assert show("--role=train", "--round=3") == show("--round=3") == (["second pod"], note)
    assert show("--role=train", "--round=2")[0] == ["north: first pod", "north: second pod"]
    assert show("--role=train", "--round=1")[0] == ["first pod"]
    assert show("--round=4", code=1)[0] == show("--role=aggregate", code=1)[0] == []


def test_each_participants_last_failure_is_shown_and_that_of_the_hub(run: Run, show: Show) -> None:
    assert show("--failed", code=1) == ([], "there are no logs of a failure\n")
    run.writes("evaluate-0-north-1", tasks("evaluate 0", "train 1"))
    run.writes("train-2-north-1", tasks("train 2", "train 3"))
    run.writes("train-1-south-1", tasks("train 1", "train 2", "train 3"))
    failed = tasks("prepare 0", "aggregate 1") + mark("aggregate", 1, failed=True)
    run.writes("prepare-0-1", failed + mark("aggregate", 1, 2) + "better\n")
    run.fails("evaluate", 0, "north")
    run.fails("train", 2, "north")
    lines, notes = show("--failed")
    assert lines == ["aggregate: aggregate 1", "train north: train 3"]
    assert notes.splitlines() == [
        "aggregate in round 1, attempt 1 failed (digits-prepare-0-1.log)",
        "digits-train-2-north-1.log failed; its last task was train north in round 3, attempt 1",
    ]
    assert show("--failed", "--participant=north", "--round=1")[0] == ["train 1"]
    assert show("--failed", "--participant=south", code=1)[0] == []


def test_a_role_is_followed_through_a_resident_log(run: Run, follow: Follow) -> None:
    run.stands(round=2, **RESIDENT)
    run.writes("evaluate-0-north-1", tasks("evaluate 0", "train 1", "train 2"))
    process = follow("--role=train", "--participant=north", "--tail=1")
    assert process.stdout is not None
    assert process.stdout.readline() == "train 2\n"
    run.writes("evaluate-0-north-1", tasks("evaluate 2", "train 3"))
    run.stands(round=3, **RESIDENT | {"phase": "Succeeded"})
    assert process.communicate(timeout=30)[0] == tasks("train 3")
