"""Sends the rounds of a training that a tracker does not have yet."""

from collections.abc import Callable
from typing import Protocol

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.tracking import run_data
from fedoperator.tracking.run_data import Step, TrackedRun


class TrackerUnavailable(Exception):
    """The tracker does not answer, so `Patient` tries again later. The exception's text
    describes the problem in one sentence."""


class TrackerRejected(Exception):
    """The tracker refuses a training until a user has solved the problem. The exception's text
    describes the problem and the remedy in one sentence."""


class Sink(Protocol):
    """An object that sends data to a tracker. Each method can be called again after a failure, and
    may raise TrackerUnavailable or TrackerRefuses."""

    def begin(self, run: TrackedRun) -> int:
        """Make the training's run in the tracker if it does not exist. Returns the number of the
        first step that is not complete in the tracker."""

    def send(self, run: TrackedRun, step: Step) -> None:
        """Send the next step of the run to the tracker, with all values of this step."""

    def update_run(self, run: TrackedRun) -> str:
        """Send the run's state, parameters and tags to the tracker. Returns the address at which
        users find the run."""

    def abandon(self, run: TrackedRun) -> None:
        """Mark the tracker's run as ended although the training was not over, because the run will
        get no more steps."""


def catch_up(
    training: Training, get_round: Callable[[int], FederatedRound | None], sink: Sink
) -> tuple[int, str]:
    """Send every finished round that the tracker lacks. Returns the number of sent rounds, and the
    run's address.

    record_of: a function that returns the FederatedRound of a round's number, or None if the
    FederatedRound was deleted. `catch_up` sends rounds in order, and stops at the first unfinished
    round. The last step in the tracker therefore shows the training's progress.
    """
    run, status, sent = run_data.build_run(training), training.status, 0
    oldest = max(0, status.round - training.spec.history + 1)
    for number in range(max(sink.begin(run), oldest), status.round + 1):
        record = get_round(number)
        if record is None:
            continue
        if not run_data.is_final(training, record):
            break
        try:
            sink.send(run, run_data.build_step(training, record))
        except (ArithmeticError, AssertionError, TypeError, ValueError) as error:
            what = f"round {number} has a value that cannot be sent ({error})"
            raise TrackerRejected(f"{what}; delete that FederatedRound to go on") from error
        sent += 1
    return sent, sink.update_run(run)
