"""Sends the rounds of a training that a tracker does not have yet."""

from collections.abc import Callable
from typing import Protocol

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.tracking import run_data
from fedoperator.tracking.run_data import Step, TrackedRun


class TrackerUnavailable(Exception):
    """The tracker is not responding; a later attempt may succeed."""


class TrackerRejected(Exception):
    """The tracker rejects a training until a user fixes the problem that the message names."""


class Sink(Protocol):
    """A tracker backend. Methods may raise either error above, and are safe to retry."""

    def begin(self, run: TrackedRun) -> int:
        """Create the run if needed, and return the number of its first incomplete step."""

    def send(self, run: TrackedRun, step: Step) -> None:
        """Send the next step of the run to the tracker, with all values of this step."""

    def update_run(self, run: TrackedRun) -> str:
        """Send the run's state, parameters, tags and result, and return where users can find it."""

    def abandon(self, run: TrackedRun) -> None:
        """End a run that will get no more steps although its training has not finished."""


def catch_up(
    training: Training, get_round: Callable[[int], FederatedRound | None], sink: Sink
) -> str:
    """Send every finished round that the tracker lacks, and return the run's address.

    `get_round` returns None for a deleted round. Rounds are sent in order up to the first
    unfinished one, so the tracker's last step shows the training's progress.
    """
    run, status = run_data.build_run(training), training.status
    oldest = max(0, status.round - training.spec.history + 1)
    first = sink.begin(run)
    if first < oldest and get_round(first) is None:  # Unlike a cluster, a local run keeps them all.
        first = oldest
    for number in range(first, status.round + 1):
        record = get_round(number)
        if record is None:
            continue
        if not run_data.is_final(training, record):
            break
        try:
            sink.send(run, run_data.build_step(training, record))
        except (ArithmeticError, AssertionError, TypeError, ValueError) as error:
            what = f"round {number} has a value that cannot be sent ({error})"
            raise TrackerRejected(f"{what}; delete that FederatedRound to continue") from error
    return sink.update_run(run)
