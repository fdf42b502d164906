"""Defines `Run`, the base class of runs on this machine and on a cluster, with their rounds, models
and plots."""

import abc
import warnings
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Self

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import FederatedRound
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import Training
from fedoperator.client.source import Source
from fedoperator.common.errors import UsageError
from fedoperator.local import console
from fedoperator.notebook import html
from fedoperator.notebook import model as models
from fedoperator.notebook.model import StateDict
from fedoperator.notebook.rounds import Round

if TYPE_CHECKING:
    from matplotlib.axes import Axes


class Failed(RuntimeError):
    """A training did not succeed. The attribute `reason` says in one word why the training did not
    succeed; the error's text also has a sentence."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(f"{reason}: {message}")
        self.reason = reason


class Run(abc.ABC):
    """A training that is under way or over. Iterate over a Run to get each round when it ends.

    Iterating over a Run begins with the first round, even if this round ended long ago, and waits
    for later rounds. Iterating over a Run ends after the last round, or raises Failed. A blocked
    training causes a warning.
    """

    def __init__(self, found: Source) -> None:
        self._source = found
        self._completed: dict[tuple[str, int], FederatedRound] = {}
        """FederatedRounds of finished rounds, which do not change any more, by the training's uid
        and the round's number."""
        self._name = found.get_training().name

    def __iter__(self) -> Iterator[Round]:
        number, last_warning = 1, ""
        while True:
            # Check whether the run is over before reading its rounds; otherwise, rounds that end
            # between the two steps could be missed.
            over = self._is_finished()
            training = self._get_training()
            for record in self._completed_rounds(number, training):
                yield self._round(record)
                number = record.spec.round + 1
            last_warning = _warn_if_stalled(training.status, last_warning)
            if over or training.status.terminal:
                self._raise_if_failed(training.status)
                return
            self._wait_for_change()

    @property
    def rounds(self) -> list[Round]:
        """All finished rounds of the training."""
        return [self._round(record) for record in self._completed_rounds(1, self._get_training())]

    @property
    def status(self) -> TrainingStatus:
        """The training's status: phase, round, progress, metrics, global_model, message ..."""
        return self._get_training().status

    def wait(self) -> Self:
        """Wait until the training is over. Raises Failed if the training did not succeed."""
        for _ in self:
            pass
        return self

    def model(self, exchange: str | Path | None = None) -> StateDict:
        """The training's newest global model, as a state dict.

        exchange: the folder that holds the exchange; for a training on a cluster, the folder where
        the exchange's claim is mounted. Raises Refused if this folder has no model (yet).
        """
        return self._load_model(self.status.global_model, exchange)

    def plot(self, *metrics: str, ax: "Axes | None" = None) -> "list[Axes]":
        """Plot the history, one plot per metric: lines for global models, dots for participants.

        metrics: names of metrics; all metrics if none is given. ax: draw all metrics into these
        axes.
        """
        from fedoperator.notebook import plot

        return plot.plot_history(self.rounds, metrics, ax)

    @property
    def name(self) -> str:
        """Name of the training."""
        return self._name

    def _get_training(self) -> Training:
        """The training as it is now."""
        return self._source.get_training()

    @abc.abstractmethod
    def _is_finished(self) -> bool:
        """Whether the run has ended, so that the training's status and rounds will not change any
        more."""

    @abc.abstractmethod
    def _wait_for_change(self) -> None:
        """Wait before the training is read again."""

    @abc.abstractmethod
    def _model_path(self, model: GlobalModel, exchange: str | Path | None) -> Path:
        """The path at which this machine can read a global model. Raises Refused if the path is
        unknown."""

    def _raise_if_failed(self, status: TrainingStatus) -> None:
        """Raise Failed if the training did not succeed."""
        if status.phase == "Failed":
            raise Failed(status.reason or "Failed", status.message)

    def _round(self, record: FederatedRound) -> Round:
        return Round(record, self._load_model)

    def _load_model(self, model: GlobalModel | None, exchange: str | Path | None) -> StateDict:
        if model is None:
            raise UsageError(f"{self.name} has no global model yet; wait for its first round")
        path = self._model_path(model, exchange)
        if not path.exists():
            remedy = "spec.keep.last sets how many rounds models are kept"
            raise UsageError(f"the model of round {model.round} is not at {path}; {remedy}")
        return models.read(path)

    def _completed_rounds(self, number: int, training: Training) -> Iterator[FederatedRound]:
        """FederatedRounds of finished rounds from `number` on, except deleted ones
        (spec.history)."""
        for n in range(number, training.status.round + 1):
            key = (training.uid, n)
            record = self._completed.get(key) or self._source.get_round(training, n)
            if record is not None and not console.is_round_complete(record):
                return
            if record is not None:
                self._completed[key] = record
                yield record

    def __repr__(self) -> str:
        status = self.status
        return f"<{type(self).__name__} {self.name}: {status.phase}, round {status.round}>"

    def _repr_html_(self) -> str:
        return table(self.name, self.status, self.rounds)


def table(name: str, status: TrainingStatus, rounds: Sequence[Round]) -> str:
    """A training as an HTML table for a notebook, with its last rounds."""
    rows = []
    for rnd in rounds[-html.MAX_ROWS :]:
        seconds = "" if rnd.seconds is None else f"{rnd.seconds:.1f}"
        missing = ", ".join(f"{who} ({why})" for who, why in rnd.missing.items())
        count = f"{len(rnd.accepted)}/{len(rnd.participants)}"
        rows.append([rnd.number, count, html.format_metrics(rnd.metrics), seconds, missing])
    title = " ".join(filter(None, [status.phase, status.progress, status.message]))
    heads = ["round", "accepted", "metrics", "seconds", "without"]
    return html.table(name, title, heads, rows, (len(rounds) - html.MAX_ROWS, "earlier rounds"))


def _warn_if_stalled(status: TrainingStatus, last_warning: str) -> str:
    """Warn about a blocked or suspended training, unless the last warning, `last_warning`, had the same
    text. Returns the text of the last warning."""
    if status.phase not in ("Blocked", "Suspended"):
        return last_warning
    message = f"{status.phase}: {status.reason}: {status.message}"
    if message != last_warning:
        warnings.warn(message, stacklevel=3)
    return message
