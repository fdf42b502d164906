"""Lists the warnings about a training: those of its spec, its status and its rounds."""

from collections.abc import Callable, Iterable, Iterator

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.rounds.output import output_check
from fedoperator.rounds.scores import target
from fedoperator.rounds.status.warnings import of_round, of_spec
from fedoperator.rounds.status.warnings.lasting import (
    Given,
    LastingWarning,
    build_warning,
    limit_similar,
)
from fedoperator.verdicts import direction, result


def _warn_of_directions(training: Training) -> Iterator[LastingWarning]:
    for message in direction.list_warnings(training.spec, training.status.metrics):
        yield build_warning(direction.REASON, message)


def _warn_of_output(training: Training) -> Iterator[LastingWarning]:
    """Its reason is the one with which the check of spec.output has failed."""
    for condition in training.status.conditions:
        if condition.type == output_check.CONDITION:
            yield build_warning(condition.reason, condition.message, [condition.type])


def _warn_of_target(training: Training) -> Iterator[LastingWarning]:
    if message := training.status.unconfirmed_target:
        yield build_warning(target.UNCONFIRMED, message)


def _warn_of_ranking(training: Training) -> Iterator[LastingWarning]:
    has_succeeded = training.status.has_ended_rounds and training.status.phase != "Failed"
    if has_succeeded and (message := result.describe_unranked(training)):
        yield build_warning(result.NOTHING_RANKED, message)


KINDS: dict[str, Callable[[Training], Iterable[LastingWarning]]] = {
    direction.REASON: _warn_of_directions,
    output_check.CONDITION: _warn_of_output,
    target.UNCONFIRMED: _warn_of_target,
    result.NOTHING_RANKED: _warn_of_ranking,
}
"""The kinds of warning that the status shows."""


def list_warnings(training: Training, rounds: Iterable[FederatedRound]) -> list[LastingWarning]:
    """Each warning once. Of one that several `rounds` have, this is the newest, and of
    one that keeps finding new subjects, the newest few."""
    newest_first = sorted(rounds, key=lambda rnd: -rnd.spec.round)
    given, spec = Given(), training.effective_spec
    warnings = given.add_new(of_spec.list_warnings(spec, is_local=training.is_local))
    return limit_similar(warnings + given.add_new(list_without_spec(training, newest_first)))


def list_without_spec(
    training: Training, rounds: Iterable[FederatedRound]
) -> Iterator[LastingWarning]:
    """The warnings that can change without an edit, with their repetitions."""
    for find in KINDS.values():
        yield from find(training)
    for rnd in rounds:
        yield from of_round.list_warnings(training.spec, rnd)
