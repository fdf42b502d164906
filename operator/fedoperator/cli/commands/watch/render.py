"""Turns successive states of a training into the output of `fedtrain watch`."""

import functools
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from fedoperator.api.round import FederatedRound
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import Training
from fedoperator.local import console
from fedoperator.local.console import Console
from fedoperator.report.text.sites_table import SiteView
from fedoperator.verdicts.result import find_result

_MAX_EARLIER_ROUNDS = 10
"""Maximum number of earlier rounds that `fedtrain watch` prints when it starts."""
_ROUTINE_PHASES = frozenset({"Training", "Aggregating", "Evaluating", "Personalizing", "Exporting"})
"""Phases that every round goes through, for which `fedtrain watch` prints no line."""

FormatEnd = Callable[[Training, FederatedRound | None], str]
"""Returns the closing lines of a training that has succeeded, given the round of its result."""


@dataclass(slots=True)
class ProgressPrinter:
    """Prints a training's changes. `get_round` looks up a FederatedRound by its number,
    `print_sites` returns the sites, `format_end` the closing lines, and `list_rounds` all rounds.
    """

    output: Console
    get_round: Callable[[Training, int], FederatedRound | None]
    print_sites: Callable[[Training], Sequence[SiteView]] = lambda _: ()
    format_end: FormatEnd = lambda training, rnd: console.format_result(training, None, rnd)
    list_rounds: Callable[[Training], Sequence[FederatedRound]] = lambda _: ()
    _last: Training | None = None
    _next_round: int = 0

    def update(self, training: Training, *, is_active: bool = True) -> int | None:
        """Print what changed since the last call. Returns the exit code once the training ends.
        `is_active` says whether an operator or a `fedtrain run` works on it."""
        status = training.status
        get_round = functools.cache(lambda number: self.get_round(training, number))
        if self._last is None:
            self._next_round = max(1, status.round - _MAX_EARLIER_ROUNDS)
            self.output.info(f"{training.name}: {status.phase}, {status.progress or '0 rounds'}")
        elif self._last.uid != training.uid:
            self.output.info(f"{training.name} was deleted and recreated")
            self._next_round = 1
        sites = self.print_sites(training)
        printed = self._print_rounds(training, get_round)
        if self._last is None:  # rounds that get no line may have warnings too
            printed = self.list_rounds(training) or printed
        elif status.round <= 2 or status.terminal:  # round 0 is evaluated, but gets no line
            printed = [*filter(None, [get_round(0)]), *printed]
        self.output.print_warnings(training, printed)
        if self._last is None or _change_key(self._last.status) != _change_key(status):
            self._print_phase(training, first=self._last is None)
        self._last = training
        # A round with 1,000 participants is large, so fetch the previous one only if it may work.
        is_only_round = self._next_round >= status.round > 1 and status.phase == "Training"
        numbers = range(max(0, status.round - (not is_only_round)), status.round + 1)
        records = [] if status.terminal else list(filter(None, map(get_round, numbers)))
        self.output.refresh(training, records, sites, is_active=is_active)
        return {"Succeeded": 0, "Failed": 1}.get(status.phase)

    def _print_rounds(
        self, training: Training, get_round: Callable[[int], FederatedRound | None]
    ) -> Sequence[FederatedRound]:
        """Print a line for each round that has ended since the last call, and return those."""
        printed = []
        while self._next_round <= training.status.round:
            record = get_round(self._next_round)
            if record is not None and not console.is_round_complete(record):
                break
            if record is not None:  # the operator keeps only spec.history FederatedRounds
                self.output.info(console.format_round(record, training.spec))
                printed.append(record)
            self._next_round += 1
        return printed

    def _print_phase(self, training: Training, *, first: bool) -> None:
        status = training.status
        if status.terminal:
            self.output.close()
        if status.phase in ("Blocked", "Failed"):
            self.output.warn(f"{status.phase}: {status.reason}: {status.message}")
        elif status.phase == "Succeeded":
            result = find_result(training)
            record = self.get_round(training, result.round) if result else None
            self.output.print_result(self.format_end(training, record))
        elif status.phase == "Suspended":
            self.output.info(f"Suspended: {status.message}")
        elif not first:
            self.output.info(f"{status.phase}, round {status.round}/{training.spec.rounds}")


def _change_key(status: TrainingStatus) -> tuple[str, str] | None:
    return None if status.phase in _ROUTINE_PHASES else (status.phase, status.message)
