"""The two extra phases of a round with secure aggregation (sealed updates).

In Gathering, the aggregator adds up the masked updates. In Opening, key holders add up the masks.
With two key holders, each knows one mask, so the round waits for both. With three, each mask is
known to two of them, so one may be missing.
"""

from collections.abc import Collection, Container, Mapping, Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.task_status import OpeningStatus, any_open
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.attempts import result_parsing, retry
from fedoperator.rounds.context import Context
from fedoperator.rounds.observed import Failure, Problem
from fedoperator.rounds.privacy import abandonment
from fedtrain.contract import Role

KEY_HOLDERS_AWAY = "KeyHoldersAway"
"""The reason that a training shows while its round waits for missing key holders."""

_SUPERSEDED = "Superseded", "the updates are added up again"

_REFUSALS = {
    "SetChanged": "says that it has opened another set of updates in this round, as happens after "
    "the coordinator was restored from a backup",
    "TasksDiffer": "found that the participants signed different tasks",
    "TooFewUpdates": "found fewer updates than the roster's minimum, to which you should raise "
    "spec.quorum.minimum",
    "SetInvalid": "found the list of the round's updates invalid",
}
"""Why a key holder refuses a set for good. Sites send only the reason, so the texts are here."""

_FINAL = frozenset({"SetChanged", "TasksDiffer"})
"""Refusals after which no other key holder is asked: its opening could help to read an update."""


def apply_gathering(context: Context, number: int, status: RoundStatus) -> RoundStatus:
    """Go to Opening once the updates are added up, or back to Training if too few are valid."""
    task = status.gathering
    assert task is not None, "asked only while gathering"
    result = context.find_result(Role.GATHER, number, task)
    refused = result_parsing.parse_rejections(status.candidates, result)
    short = task.state == "Retrying" and task.failure == Failure.VERDICTS and refused
    if task.state != "Reported" and not short:
        return status
    # Take the receipts' epsilons now, because an abandoned round has no aggregation to tell them.
    participants = [
        result_parsing.fill_from_receipt(p, result, context.spec) for p in status.participants
    ]
    return status.replace(
        phase="Training" if short else "Opening",
        participants=[result_parsing.apply_rejection(p, refused) for p in participants],
        candidates=[one for one in status.candidates if one.name not in refused],
    )


def apply_refusals(context: Context, number: int, status: RoundStatus) -> RoundStatus:
    """Act on the refusals of key holders: abandon a round that can never be opened, or set it back
    to the phase Training if an update is not signed by its participant."""
    refused: dict[str, Problem] = {}
    holders: dict[str, str] = {}
    for task in status.openings:
        if task.state == "Retrying" and task.failure == Failure.VERDICTS:
            result = context.find_result(Role.OPEN, number, task)
            unsigned = result_parsing.parse_unsigned(status.candidates, result)
            refused |= unsigned
            holders |= dict.fromkeys(unsigned, task.name)
    if refused:
        participants = [result_parsing.apply_rejection(p, refused) for p in status.participants]
        status = status.replace(participants=participants)
    cause = _find_refusal(context.spec, status.openings)
    if cause is None and refused and any(is_done(task) for task in status.openings):
        name = min(refused)
        text = f"key holder {holders[name]} refused {name}'s update after another's opening"
        cause = Problem(reason="SetChanged", message=text)
    if cause is not None:
        return abandonment.abandon(status, cause)
    if not refused:
        return status
    # Keep the old tasks, so that the next ones get higher attempt numbers.
    openings = [task.with_state("Dropped", *_SUPERSEDED) for task in status.openings]
    return status.replace(phase="Training", openings=openings)


def _find_refusal(spec: TrainingSpec, openings: Sequence[OpeningStatus]) -> Problem | None:
    """The refusal because of which the round's set can never be opened, if there is one."""
    refusals = [task for task in openings if task.state == "Failed" and task.reason in _REFUSALS]
    refusing = {task.name for task in refusals}
    unsummed = (seed for seed in spec.key_holders if not _is_covered(openings, seed))
    if not any(_mask_holders(spec, seed) <= refusing for seed in unsummed):
        refusals = [task for task in refusals if task.reason in _FINAL]
    if not refusals:
        return None
    task = refusals[0]
    return Problem(reason=task.reason, message=f"key holder {task.name} {_REFUSALS[task.reason]}")


def reject_openings(status: RoundStatus, result: Mapping[str, object]) -> RoundStatus:
    """Go back to Opening if the aggregator could not use a key holder's output."""
    used = sorted((task.name, task.attempt) for task in status.openings if is_done(task))
    verdicts = result.get("verdicts")
    if not isinstance(verdicts, str) or len(verdicts) != len(used):
        return status
    wrong = {one for one, verdict in zip(used, verdicts, strict=True) if verdict != "."}
    openings = [
        task.with_state("Rejected", "OpeningInvalid", "the aggregator could not use the opening")
        if (task.name, task.attempt) in wrong
        else task
        for task in status.openings
    ]
    return status.replace(phase="Opening", openings=openings)


def advance_opening(context: Context, rnd: FederatedRound) -> RoundStatus:
    """Ask key holders for the masks that nobody is summing, and aggregate once all are summed."""
    spec, status = context.spec, rnd.status
    if spec.suspend:
        return status
    lost = {task.name for task in status.openings if _is_missing(task)}
    new = _assign_masks(spec, status.openings, lost)
    openings = [*status.openings, *new]
    if all(_is_covered(openings, seed, done=True) for seed in spec.key_holders):
        return status.replace(phase="Aggregating", aggregation=retry.start(status.aggregation))
    if any_open(openings):
        return status.replace(openings=openings, not_before=None)
    if status.not_before is None:
        return retry.record_miss(status, context.now)
    if not context.is_past(status.not_before):
        return status
    new = _assign_masks(spec, status.openings, ())
    names = {task.name for task in new}
    kept = [t for t in status.openings if not (_is_missing(t) and t.name in names)]
    return status.replace(openings=[*kept, *new], not_before=None)


def find_missing_holders(spec: TrainingSpec, status: RoundStatus) -> Problem | None:
    """Why the round waits for key holders, or None if the remaining ones can sum all masks."""
    lost = {task.name: task for task in status.openings if _is_missing(task)}
    able = set(spec.key_holders) - lost.keys()
    unsummed = (seed for seed in spec.key_holders if not _is_covered(status.openings, seed))
    if status.phase != "Opening" or all(able & _mask_holders(spec, seed) for seed in unsummed):
        return None
    names = ", ".join(f"{name} ({task.reason})" for name, task in sorted(lost.items()))
    verb = "is" if len(lost) == 1 else "are"
    text = f"{len(lost)} of {len(spec.key_holders)} key holders {verb} missing: {names}"
    who = "both" if len(spec.key_holders) == 2 else "two of them"
    return Problem(
        reason=KEY_HOLDERS_AWAY, message=f"{text}; the round needs {who}, and keeps asking"
    )


def can_open_without(
    spec: TrainingSpec, openings: Sequence[OpeningStatus], holders: Collection[str]
) -> bool:
    """Whether the other key holders know all the masks that have not been summed yet."""
    unsummed = (seed for seed in spec.key_holders if not _is_covered(openings, seed, done=True))
    return all(_mask_holders(spec, seed).difference(holders) for seed in unsummed)


def required_holders(spec: TrainingSpec) -> int:
    """How many of the key holders that were asked must be able to work, or the round is blocked.
    With three key holders one is enough, because the third replaces the other."""
    return 2 if len(spec.key_holders) == 2 else 1


def _mask_holders(spec: TrainingSpec, seed: str) -> set[str]:
    """The key holders that know the mask named `seed`."""
    return {seed} if len(spec.key_holders) == 2 else set(spec.key_holders) - {seed}


def _is_missing(task: OpeningStatus) -> bool:
    """Whether a key holder could not open the sum."""
    return task.is_lost and task.reason != _SUPERSEDED[0]


def is_done(task: OpeningStatus) -> bool:
    return task.state == "Reported"


def _assign_masks(
    spec: TrainingSpec, openings: Sequence[OpeningStatus], excluded: Container[str]
) -> list[OpeningStatus]:
    """A task for each key holder, except `excluded`, that must sum more masks. A holder gets its
    next task only after its last has ended, because two open tasks could share an attempt
    number."""
    # Ask the key holders in turn, as some of them may be gone for good.
    able = [name for name in spec.key_holders if name not in excluded]
    able.sort(key=lambda name: _last_attempt(openings, name))
    seeds: dict[str, list[str]] = {name: [] for name in able}
    for seed in spec.key_holders:
        holder = next((name for name in able if name in _mask_holders(spec, seed)), None)
        if holder is not None and not _is_covered(openings, seed):
            seeds[holder].append(seed)
    return [
        OpeningStatus(name=holder, seeds=own, attempt=1 + _last_attempt(openings, holder))
        for holder, own in seeds.items()
        if own and not any(task.is_open and task.name == holder for task in openings)
    ]


def _is_covered(openings: Sequence[OpeningStatus], seed: str, *, done: bool = False) -> bool:
    """Whether any key holder is summing the mask `seed`, or has summed the mask."""
    kept = (task for task in openings if (is_done(task) if done else not task.is_lost))
    return any(seed in task.seeds for task in kept)


def _last_attempt(openings: Sequence[OpeningStatus], holder: str) -> int:
    return max((task.attempt for task in openings if task.name == holder), default=0)
