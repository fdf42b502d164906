"""Turn the successive states of a training into the lines that `fedtrain watch` prints. This module
sends no requests to the API server."""

from collections.abc import Callable

from fedoperator.api.round import FederatedRound
from fedoperator.api.status import Phase
from fedoperator.api.training import Training
from fedoperator.common import escape
from fedoperator.local import console
from fedoperator.local.console import Console

_MAX_EARLIER_ROUNDS = 10
"""Maximum number of earlier rounds that `fedtrain watch` prints when it starts."""
_ROUTINE_PHASES: frozenset[Phase] = frozenset(
    {"Training", "Aggregating", "Evaluating", "Personalizing"}
)
"""Phases that every round goes through, for which `fedtrain watch` prints no line."""


class ProgressPrinter:
    """Prints the changes of a training as lines. record_of: a function that returns the
    FederatedRound of a round's number, or None if there is none."""

    def __init__(
        self, output: Console, get_round: Callable[[Training, int], FederatedRound | None]
    ) -> None:
        self._console = output
        self._get_round = get_round
        self._last: Training | None = None
        self._next_round = 0

    def update(self, training: Training) -> int | None:
        """Print what has changed in the training since the last call of `update`. Returns the exit
        code of `fedtrain watch`, or None if the training is not over."""
        status = training.status
        if self._last is None:
            self._next_round = max(1, status.round - _MAX_EARLIER_ROUNDS)
            self._console.info(f"{training.name}: {status.phase}, {status.progress or '0 rounds'}")
        elif self._last.uid != training.uid:
            self._console.info(f"{training.name} was deleted and created again")
            self._next_round = 1
        self._print_rounds(training)
        before = self._last.status if self._last is not None else None
        if before is None or _change_key(before.phase, before.message) != _change_key(
            status.phase, status.message
        ):
            self._print_phase(training, first=before is None)
        self._last = training
        # A FederatedRound with 1,000 participants is large, so `fedtrain watch` reads it only to
        # show the progress on a terminal.
        is_animated = self._console.is_animated
        self._console.refresh(
            training, self._get_round(training, status.round) if is_animated else None
        )
        return {"Succeeded": 0, "Failed": 1}.get(status.phase)

    def _print_rounds(self, training: Training) -> None:
        """Print a line for each round that has ended since the last call."""
        while self._next_round <= training.status.round:
            record = self._get_round(training, self._next_round)
            if record is not None and not console.is_round_complete(record):
                return
            if record is not None:  # the operator keeps only spec.history FederatedRounds
                self._console.info(console.format_round(record, training.spec.rounds))
            self._next_round += 1

    def _print_phase(self, training: Training, *, first: bool) -> None:
        status = training.status
        if status.phase in ("Blocked", "Failed"):
            self._console.warn(f"{status.phase}: {status.reason}: {status.message}")
        elif status.phase == "Succeeded":
            model = status.global_model
            parts = [
                escape.line(f"Succeeded: {status.message}"),
                *console.format_metrics(status.metrics),
            ]
            if model is not None:
                where = escape.line(f"{model.path} on the exchange")
                parts[-1] += f"\nmodel: {where}\ndigest: {escape.line(model.digest)}"
            self._console.print_result("  ".join(parts))
        elif status.phase == "Suspended":
            self._console.info(f"Suspended: {status.message}")
        elif not first:
            self._console.info(f"{status.phase}, round {status.round}/{training.spec.rounds}")


def _change_key(phase: Phase, message: str) -> tuple[str, str]:
    return ("at work", "") if phase in _ROUTINE_PHASES else (phase, message)
