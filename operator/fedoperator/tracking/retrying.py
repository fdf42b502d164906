"""Sends new rounds of trainings to a tracker, such as MLflow.

If a tracker does not answer, `RetryingTracker` prints one warning, and tries again until the tracker
answers.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.tracking import sync
from fedoperator.tracking.run_data import TrackedRun
from fedoperator.tracking.sync import Sink, TrackerRejected, TrackerUnavailable

INITIAL_DELAY = 1.0
MAX_DELAY = 60.0
REJECTED_DELAY = 300.0
"""Seconds until the next try after a tracker has refused a training; a user has to solve the
problem first."""


@dataclass(frozen=True, slots=True)
class Output:
    """Functions that print lines: `info` prints progress, `warn` prints problems."""

    info: Callable[[str], None]
    warn: Callable[[str], None]


class RetryingTracker:
    """Sends any number of trainings to one tracker. The methods of `RetryingTracker` raise no
    exceptions."""

    def __init__(self, name: str, sink: Sink, output: Output) -> None:
        self.name = name
        self._sink = sink
        self._output = output
        self._pause = INITIAL_DELAY
        self._outage: str | None = None
        """The last printed problem while the tracker is unavailable, else None."""
        self._not_before = 0.0
        self._rejected: dict[str, tuple[float, str]] = {}
        """uid of a training → time of the next try, and the last printed problem."""
        self._announced: dict[str, str] = {}
        """uid of a training → the printed address of its run in the tracker."""

    def update(self, training: Training, get_round: Callable[[int], FederatedRound | None]) -> bool:
        """Send the rounds of a training that the tracker lacks. Returns whether the tracker then
        has all finished rounds."""
        retry_at, last_error = self._rejected.get(training.uid, (0.0, ""))
        if time.monotonic() < max(self._not_before, retry_at):
            return False
        try:
            _, where = sync.catch_up(training, get_round, self._sink)
        except TrackerUnavailable as error:
            self._mark_unavailable(str(error))
            # The data of this training may have caused the tracker's error, so send all other
            # trainings first.
            self._rejected[training.uid] = (self._not_before + self._pause, last_error)
            return False
        except TrackerRejected as error:
            if str(error) != last_error:
                self._output.warn(f"{training.name} is not tracked: {error}")
            self._rejected[training.uid] = (time.monotonic() + REJECTED_DELAY, str(error))
            return False
        self._mark_available()
        self._rejected.pop(training.uid, None)
        if self._announced.get(training.uid) != where:
            self._announced[training.uid] = where
            self._output.info(f"{training.name} is tracked by {self.name}: {where}")
        return True

    def abandon(self, run: TrackedRun) -> bool:
        """Mark a training's run in the tracker as ended early. Returns False if the tracker is
        unavailable."""
        if time.monotonic() < self._not_before:
            return False
        try:
            self._sink.abandon(run)
        except TrackerUnavailable as error:
            self._mark_unavailable(str(error))
            return False
        except TrackerRejected:
            pass  # The run was deleted in the tracker, so there is no run to end.
        self.forget(run.uid)
        return True

    def forget(self, uid: str) -> None:
        """Forget what `RetryingTracker` knows about a training that gets no more data."""
        self._rejected.pop(uid, None)
        self._announced.pop(uid, None)

    def _mark_unavailable(self, message: str) -> None:
        if self._outage is None:
            self._output.warn(f"{message}; the training goes on without it")
        self._outage = message
        self._not_before = time.monotonic() + self._pause
        self._pause = min(2 * self._pause, MAX_DELAY)

    def _mark_available(self) -> None:
        if self._outage is not None:
            self._output.info(f"{self.name} is available again")
        self._outage, self._pause = None, INITIAL_DELAY
