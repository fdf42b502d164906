"""Tests the plots and tables that a notebook shows of a training's rounds."""

from datetime import UTC, datetime, timedelta
from typing import Any

import matplotlib as mpl
import pytest
from matplotlib import pyplot

from fedoperator.api.round import FederatedRound
from fedoperator.api.status import TrainingStatus
from fedoperator.common.errors import UsageError
from fedoperator.notebook import Round, plot, run

mpl.use("Agg")
START = datetime(2026, 1, 31, 12, tzinfo=UTC)


def a_round(number: int, metrics: dict[str, float], **losses: float) -> Round:
    """A FederatedRound. losses: participant → training loss; a participant with a negative loss was
    late.
    """
    participants: list[dict[str, Any]] = [
        {
            "name": name,
            "state": "Late" if loss < 0 else "Accepted",
            "reason": "DeadlinePassed" if loss < 0 else "",
            "message": "<img src=x> was too late" if loss < 0 else "",
            "weight": 0.5,
            "metrics": {"loss": abs(loss)},
        }
        for name, loss in losses.items()
    ]
    record = {
        "name": f"digits-{number:05d}",
        "spec": {"training": "digits", "round": number, "invited": list(losses)},
        "status": {
            "phase": "Published",
            "startedAt": START,
            "publishedAt": START + timedelta(seconds=2.5),
            "participants": participants,
            "metrics": metrics,
        },
    }
    return Round(
        FederatedRound.model_validate(record), lambda model, exchange: pytest.fail("not asked")
    )


@pytest.fixture
def rounds() -> list[Round]:
    return [
        a_round(1, {"accuracy": 0.5, "loss": 2.0}, north=3.0, south=2.0),
        a_round(2, {}, north=2.0, south=-1.0),
        a_round(3, {"accuracy": 0.9, "loss": 0.5}, north=1.0, south=0.0),
    ]


def lines(ax: Any) -> dict[str, list[tuple[float, float]]]:
    return {
        line.get_label(): list(zip(*map(list, line.get_data()), strict=True))
        for line in ax.get_lines()
    }


@pytest.mark.thorough
def test_every_metric_has_an_axes_with_the_models_and_the_participants(rounds) -> None:
    accuracy, loss = plot.plot_history(rounds, (), None)
    assert [ax.get_ylabel() for ax in (accuracy, loss)] == ["accuracy", "loss"]
    assert lines(accuracy) == {"global model, mean over participants": [(1, 0.5), (3, 0.9)]}
    assert lines(loss) == {
        "global model, mean over participants": [(1, 2.0), (3, 0.5)],
        "in training, mean over participants": [(1, 2.5), (2, 2.0), (3, 0.5)],
        "participants": [(1, 3.0), (1, 2.0), (2, 2.0), (2, 1.0), (3, 1.0), (3, 0.0)],
    }
    pyplot.close("all")


def test_all_in_one_axes_if_one_is_given(rounds) -> None:
    _, ax = pyplot.subplots()
    assert plot.plot_history(rounds, ("accuracy", "loss"), ax) == [ax, ax]
    assert {"accuracy global model, mean over participants", "loss participants"} <= lines(
        ax
    ).keys()
    pyplot.close("all")


def test_a_metric_that_is_not_there_gives_a_clear_error(rounds) -> None:
    with pytest.raises(UsageError, match="these rounds have no metric f1; use accuracy, loss"):
        plot.plot_history(rounds, ("f1",), None)


def test_without_rounds_there_is_an_empty_axes() -> None:
    (ax,) = plot.plot_history([], (), None)
    assert lines(ax) == {}
    pyplot.close("all")


def test_a_round_names_missing_participants_with_reasons(rounds) -> None:
    assert rounds[1].accepted == ("north",)
    assert rounds[1].missing == {"south": "DeadlinePassed"}
    assert rounds[1].trained() == {"loss": 2.0}
    assert rounds[1].seconds == 2.5
    shown = "<Round 3 accepted 2/2 accuracy=0.9 loss=0.5 (mean over participants)>"
    assert repr(rounds[2]) == shown


def test_tables_escape_texts_of_participants(rounds) -> None:
    evil = a_round(4, {"<b>": 1.0}, north=-1.0)
    status = TrainingStatus(phase="Blocked", message="<script>alert(1)</script>")
    for table in (evil._repr_html_(), run.table("digits", status, [*rounds, evil])):
        assert "&lt;b&gt; 1" in table
        assert not any(tag in table for tag in ("<b> ", "<img", "<script"))
    table = run.table("digits", status, rounds)
    assert "<td>2</td><td>1/2</td><td></td><td>2.5</td><td>south (DeadlinePassed)</td>" in table
