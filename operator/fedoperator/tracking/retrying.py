"""Sends new rounds to a tracker, and rides out its outages with one warning and back-off."""

import time
from collections.abc import Callable
from dataclasses import dataclass

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.common import backoff
from fedoperator.tracking import sync
from fedoperator.tracking.run_data import TrackedRun
from fedoperator.tracking.sync import Sink, TrackerRejected, TrackerUnavailable

INITIAL_DELAY = 1.0
MAX_DELAY = 60.0
REJECTED_DELAY = 300.0
"""Seconds before retrying a rejected training, which needs a user to fix it first."""


@dataclass(frozen=True, slots=True)
class Output:
    """Functions that print lines: `info` prints progress, `warn` prints problems."""

    info: Callable[[str], None]
    warn: Callable[[str], None]


class RetryingTracker:
    """Sends any number of trainings to one tracker, and never raises its errors."""

    def __init__(self, name: str, sink: Sink, output: Output) -> None:
        self.name = name
        self._sink = sink
        self._output = output
        self._failures = 0
        """Consecutive attempts in which the tracker was unavailable."""
        self._not_before = 0.0
        self._rejected: dict[str, tuple[float, str]] = {}
        """uid of a training → time of the next try, and the last printed problem."""
        self._announced: dict[str, str] = {}
        """uid of a training → the printed address of its run in the tracker."""

    def update(self, training: Training, get_round: Callable[[int], FederatedRound | None]) -> bool:
        """Send the missing rounds. Returns whether the tracker now has all finished rounds."""
        retry_at, last_error = self._rejected.get(training.uid, (0.0, ""))
        if time.monotonic() < max(self._not_before, retry_at):
            return False
        try:
            where = sync.catch_up(training, get_round, self._sink)
        except TrackerUnavailable as error:
            self._mark_unavailable(str(error))
            # This training's data may have caused the error, so let the others go first.
            extra = backoff.delay(self._failures + 1, INITIAL_DELAY, MAX_DELAY)
            self._rejected[training.uid] = (self._not_before + extra, last_error)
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
        """Mark a run as ended early. Returns False if the tracker is unavailable."""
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
        if not self._failures:
            self._output.warn(f"{message}; training continues without it")
        self._failures += 1
        delay = backoff.delay(self._failures, INITIAL_DELAY, MAX_DELAY)
        self._not_before = time.monotonic() + delay

    def _mark_available(self) -> None:
        if self._failures:
            self._output.info(f"{self.name} is available again")
        self._failures = 0
