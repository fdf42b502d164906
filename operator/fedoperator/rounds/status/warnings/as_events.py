"""Gives each lasting warning as an event when it first appears."""

from fedoperator.api.round import Rounds
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import Training
from fedoperator.rounds.status.warnings import of_round, of_spec, of_training
from fedoperator.rounds.status.warnings.lasting import Given, LastingWarning, limit_similar
from fedoperator.verdicts import direction


def list_events(
    training: Training, after: TrainingStatus, rounds_before: Rounds, rounds_after: Rounds
) -> list[LastingWarning]:
    """An edit repeats those of the spec and of the latest rounds, because the earlier spec is
    unknown. So are older rounds, so a warning that returns after them is given again."""
    spec, before = training.effective_spec, training.status
    given, events = Given(), []
    if after.observed_generation != before.observed_generation:
        events += given.add_new(of_spec.list_warnings(spec, is_local=training.is_local))
        for rnd in rounds_after.values():
            events += given.add_new(of_round.list_warnings(spec, rnd))
    changed = [rnd for n, rnd in sorted(rounds_after.items()) if rnd != rounds_before.get(n)]
    found = list(of_training.list_without_spec(training.replace(status=after), changed))
    if before.metrics:  # an earlier evaluation has shown it
        found = [one for one in found if one.reason != of_round.UNWEIGHTED]
    if found:
        known = of_training.list_without_spec(training, rounds_before.values())
        repeats = _must_repeat_directions(training, after)
        given.add_new(one for one in known if not (repeats and one.reason == direction.REASON))
        events += given.add_new(found)
    return limit_similar(events)


def _must_repeat_directions(training: Training, after: TrainingStatus) -> bool:
    """An upgrade is no edit, but may turn the ranking around, or make spec.stop misjudge."""
    spec, before = training.spec, training.status
    has_turned = before.best and after.best and before.best.mode != after.best.mode
    is_in_doubt = after.terminal and spec.stop and direction.is_contradicted(spec, spec.stop.metric)
    is_edited = after.observed_generation != before.observed_generation
    return bool(is_edited or has_turned or is_in_doubt)
