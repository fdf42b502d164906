"""Tests `fedtrain logs -f` while a run is in progress."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from fedoperator.runtime.run_directory import RunDir
from tests.support.reports import a_round, a_training, accepted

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
