"""Puts participants that failed in too many rounds in a row into quarantine, so that the next
rounds do not invite them. A participant fails in a round by its own fault if its task fails, its
update is rejected, or its running pods miss the deadline. Disruptions, queues and a full exchange
volume are no fault of a participant. A round's record says in how many earlier rounds each
participant had failed, so the last record is enough to make the next record."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from fedoperator.api.round import FederatedRound, TaskStatus
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds import privacy_budget


@dataclass(frozen=True, slots=True)
class FailureHistory:
    """The participants that had failed in earlier rounds by their own fault when a new round began.
    losing: for each participant, the number of rounds in a row in which the participant failed.
    quarantined: for each participant in quarantine, the last round of the quarantine. Until an
    update of a participant in `quarantined` is accepted, each further failed round begins a new
    quarantine."""

    losing: Mapping[str, int] = field(default_factory=dict)
    quarantined: Mapping[str, int] = field(default_factory=dict)


def update_history(spec: TrainingSpec, previous: FederatedRound | None) -> FailureHistory:
    """Count the rounds in which each participant failed by its own fault, and find the participants
    in quarantine. before: the record of the finished round."""
    policy = spec.quarantine
    names = {p.name for p in spec.participants}.difference(
        privacy_budget.list_spent(spec, previous)
    )
    if previous is None or policy.after == 0:
        return FailureHistory()
    number = previous.spec.round
    losing, quarantined = dict(previous.spec.losing), dict(previous.spec.quarantined)
    for p in previous.status.participants:
        if p.state == "Accepted":
            losing.pop(p.name, None)
            quarantined.pop(p.name, None)
        elif is_at_fault(p):
            lost = losing.pop(p.name, 0) + 1
            if lost >= policy.after or p.name in quarantined:
                quarantined[p.name] = number + policy.rounds
            else:
                losing[p.name] = lost
    # Forget participants that no round will invite. If the user has shortened
    # spec.quarantine.rounds, shorten all quarantines.
    until = number + policy.rounds
    return FailureHistory(
        losing={name: lost for name, lost in sorted(losing.items()) if name in names},
        quarantined={n: min(q, until) for n, q in sorted(quarantined.items()) if n in names},
    )


def is_at_fault(task: TaskStatus) -> bool:
    late = task.state == "Late" and task.failure != "Free"
    refused = task.state == "Rejected" and task.reason != "SumOutOfBound"
    return late or refused or task.state == "Failed"


def is_quarantined(quarantined: Mapping[str, int], name: str, number: int) -> bool:
    return quarantined.get(name, 0) >= number


def sort_quarantined_last(
    ranked: Sequence[str], quarantined: Mapping[str, int], number: int
) -> list[str]:
    """Move participants in quarantine to the end of the list `ranked`; the quarantine that ends
    first comes first."""
    return sorted(
        ranked,
        key=lambda name: quarantined[name] if is_quarantined(quarantined, name, number) else 0,
    )


def list_excluded(rnd: FederatedRound) -> dict[str, int]:
    """Participant → the last round of its quarantine. Participants in quarantine that the round
    invited anyway are missing."""
    invited = {p.name for p in rnd.status.participants} | set(rnd.spec.invited)
    quarantined, number = rnd.spec.quarantined, rnd.spec.round
    return {
        name: until
        for name, until in quarantined.items()
        if is_quarantined(quarantined, name, number) and name not in invited
    }


def list_released(rnd: FederatedRound) -> list[str]:
    """The participants in quarantine that the round invited because too few others were left for
    the quorum."""
    quarantined, number = rnd.spec.quarantined, rnd.spec.round
    return [p.name for p in rnd.status.participants if is_quarantined(quarantined, p.name, number)]
