"""Selects the participants of a round in turn, in a new random order for each cycle."""

from collections import Counter
from collections.abc import Iterable, Mapping

from fedoperator.api.participation import Selection
from fedoperator.api.round import FederatedRound
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.participants import absence, quarantine
from fedoperator.verdicts import attendance

_NOBODY: Mapping[str, int] = {}


def count_turns(spec: TrainingSpec, previous: FederatedRound | None) -> dict[str, int] | None:
    """`RoundStatus.turns` after `previous`. Standing in, failing and being passed over for a
    quarantine all use up a turn, and a new participant joins the current cycle."""
    if previous is None or not spec.has_sample:
        return None
    turns, earlier = Counter(previous.status.turns), previous.spec.contributions
    used = {task.name for task in previous.status.participants}
    used |= {one.name for one in attendance.list_absences(spec, previous)}
    # The cluster may have been full, so one that could not start keeps its turn, but only once.
    replaced = {p.name for p in previous.status.participants if p.reason == absence.REPLACED}
    turns.update(used - replaced.difference(earlier.missing if earlier else ()))
    cycle = max([1, *turns.values()])
    return {name: turns.get(name, cycle - 1) for name in spec.by_name}


def select(
    names: Iterable[str],
    selection: Selection,
    round_number: int,
    *,
    at_least: int = 1,
    quarantined: Mapping[str, int] = _NOBODY,
    turns: Mapping[str, int] | None = None,
) -> tuple[str, ...]:
    """The sorted names of the participants that a round invites.

    They are ranked by sha256(seed/cycle/name), so adding or removing one does not reorder the
    others. `at_least` is the quorum, and `quarantined` participants are invited only if there are
    too few others.
    """
    ranked = quarantine.sort_quarantined_last(
        selection.shuffle(names, round_number, turns), quarantined, round_number
    )
    least = max(selection.minimum, at_least)
    wanted = max(selection.count_invited(len(ranked)), least)
    free = sum(not quarantine.is_quarantined(quarantined, name, round_number) for name in ranked)
    return tuple(sorted(ranked[: min(wanted, max(free, least))]))
