"""Builds trainings and rounds for the trackers, and records what a tracker is sent."""

from typing import Any

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.tracking import run_data

BEGAN, ENDED = "2026-01-01T12:00:00Z", "2026-01-01T12:01:30Z"


def a_training(participants: int = 3, **fields: Any) -> Training:
    """A training. fields: the training's status (`status`), and fields of the training's spec."""
    status = fields.pop("status", {"phase": "Training", "round": 1, "startedAt": BEGAN})
    spec = {
        "rounds": 5,
        "trainer": {"image": "x", "command": ["python", "train.py"]},
        "participants": [{"name": f"p{n}"} for n in range(participants)],
        "exchange": {"size": "1Gi"},
        **fields,
    }
    meta = {"name": "digits", "namespace": "hospitals", "uid": "u-1", "generation": 1}
    return Training.from_object({"metadata": meta, "spec": spec, "status": status})


def a_round(number: int, *participants: dict[str, Any], **status: Any) -> FederatedRound:
    meta = {"name": f"digits-{number:05d}", "uid": f"r-{number}", "resourceVersion": "1"}
    spec = {"training": "digits", "round": number, "invited": ["p0"]}
    whole = {"phase": "Published", "startedAt": BEGAN, "publishedAt": ENDED, **status}
    whole["participants"] = list(participants)
    return FederatedRound.from_object({"metadata": meta, "spec": spec, "status": whole})


def at(phase: str, number: int) -> dict[str, Any]:
    return {"phase": phase, "round": number, "startedAt": BEGAN, "finishedAt": ENDED}


class Heard:
    """A tracker that only records the calls of its methods."""

    def __init__(self, first: int = 0) -> None:
        self.first = first
        self.numbers: list[int] = []

    def begin(self, run: run_data.TrackedRun) -> int:
        return self.first

    def send(self, run: run_data.TrackedRun, step: run_data.Step) -> None:
        self.numbers.append(step.number)

    def update_run(self, run: run_data.TrackedRun) -> str:
        return "here"

    def abandon(self, run: run_data.TrackedRun) -> None:
        raise AssertionError("nobody asked for it")
