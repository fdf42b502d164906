"""Tests the lines that `fedtrain watch` prints when it reads a training again and again."""

from typing import Any

import pytest

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import FederatedRound, RoundSpec, round_name
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training
from fedoperator.cli.commands.watch.render import ProgressPrinter
from fedoperator.local.console import Console


def a_training(uid: str = "1", **status: Any) -> Training:
    spec = {
        "rounds": 30,
        "trainer": {"image": "x", "command": ["train"]},
        "participants": [{"name": "a"}, {"name": "b"}],
        "exchange": {"size": "1Gi"},
    }
    document = {
        "metadata": {"name": "digits", "namespace": "default", "uid": uid},
        "spec": spec,
        "status": status,
    }
    return Training.from_object(document)


class Rounds:
    """Simulates the FederatedRounds of a cluster.

    The rounds up to number `done` are published, and round `done` + 1 runs.
    """

    def __init__(self, done: int = 0) -> None:
        self.done = done

    def __call__(self, _: Training, number: int) -> FederatedRound | None:
        if number > self.done + 1:
            return None
        status = RoundStatus(phase="Training")
        if number <= self.done:
            people = [TaskStatus(name=n, state="Accepted") for n in "ab"]
            model = GlobalModel(round=number, path=f"x/global/{number}/1/m", digest="d")
            status = RoundStatus(
                phase="Published",
                participants=people,
                global_model=model,
                metrics={"accuracy": number / 30},
            )
        spec = RoundSpec(training="digits", round=number, invited=["a", "b"])
        return FederatedRound(name=round_name("digits", number), spec=spec, status=status)


Said = pytest.CaptureFixture[str]


def test_each_round_is_printed_once(capsys: Said) -> None:
    rounds = Rounds()
    follower = ProgressPrinter(Console(), rounds)
    for number in (1, 2, 2, 3):
        rounds.done = number - 1
        assert follower.update(a_training(phase="Training", round=number)) is None
    lines = [line for line in capsys.readouterr().out.splitlines() if line.startswith("round")]
    assert lines == [
        "round 1/30  accepted 2/2  accuracy 0.03333 (mean over participants)",
        "round 2/30  accepted 2/2  accuracy 0.06667 (mean over participants)",
    ]


def test_a_late_start_prints_the_last_ten_rounds(capsys: Said) -> None:
    ProgressPrinter(Console(), Rounds(done=24)).update(a_training(phase="Training", round=25))
    lines = [line for line in capsys.readouterr().out.splitlines() if line.startswith("round")]
    assert [line.split()[1] for line in lines] == [f"{n}/30" for n in range(15, 25)]


def test_phases_that_every_round_has_are_not_printed(capsys: Said) -> None:
    follower = ProgressPrinter(Console(), Rounds())
    for phase in ("Training", "Aggregating", "Training", "Evaluating"):
        follower.update(a_training(phase=phase, round=1))
    assert capsys.readouterr().out == "digits: Training, 0 rounds\n"


def test_a_blocked_training_is_reported_once_with_the_remedy(capsys: Said) -> None:
    follower = ProgressPrinter(Console(), Rounds())
    blocked = {"phase": "Blocked", "reason": "ClaimMissing", "message": "no claim; create it"}
    for status in ({"phase": "Pending"}, blocked, blocked, {"phase": "Training", "round": 1}):
        follower.update(a_training(**status))
    said = capsys.readouterr()
    assert said.err == "Blocked: ClaimMissing: no claim; create it\n"
    assert said.out.endswith("Training, round 1/30\n")


@pytest.mark.parametrize(("phase", "code"), [("Succeeded", 0), ("Failed", 1)])
def test_it_ends_with_the_training(capsys: Said, phase: str, code: int) -> None:
    model = {"round": 1, "path": "x/global/1/1/m", "digest": "sha256:1"}
    training = a_training(phase=phase, reason="Why", message="that is why", globalModel=model)
    assert ProgressPrinter(Console(), Rounds()).update(training) == code
    assert "that is why" in "".join(capsys.readouterr())


def test_a_training_created_again_is_printed_from_its_first_round(capsys: Said) -> None:
    rounds = Rounds(done=1)
    follower = ProgressPrinter(Console(), rounds)
    follower.update(a_training(phase="Training", round=2))
    follower.update(a_training(uid="2", phase="Training", round=2))
    said = capsys.readouterr().out
    assert "digits was deleted and recreated" in said
    assert said.count("round 1/30") == 2
