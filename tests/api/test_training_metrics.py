"""Tests the mean of the metrics that participants reported while they trained."""

import math

from fedoperator.api.round_status import RoundStatus
from fedoperator.api.task_status import TaskStatus


def accepted(name: str, loss: float, weight: float | None = None) -> TaskStatus:
    return TaskStatus(name=name, state="Accepted", weight=weight, metrics={"loss": loss})


def test_the_mean_has_the_weights_of_the_updates():
    status = RoundStatus(participants=[accepted("a", 1.0, 0.75), accepted("b", 3.0, 0.25)])
    assert status.training_metric("loss") == 1.5


def test_without_weights_all_participants_count_the_same():
    status = RoundStatus(participants=[accepted("a", 1.0), accepted("b", 3.0)])
    assert status.training_metric("loss") == 2.0


def test_only_finite_values_of_the_accepted_count():
    late = TaskStatus(name="c", state="Late", metrics={"loss": 9.0})
    status = RoundStatus(participants=[accepted("a", 1.0), accepted("b", math.inf), late])
    assert status.training_metric("loss") == 1.0
    assert status.training_metric("accuracy") is None
