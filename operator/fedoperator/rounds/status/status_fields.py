"""Computes the counts, metrics and models in a training's status, and kubectl's columns."""

from collections.abc import Iterable, Mapping, Sequence

from fedoperator.api.base import GlobalModel
from fedoperator.api.round import FederatedRound, Rounds
from fedoperator.api.status import MAX_EVALUATIONS, ParticipantCounts, PastEvaluation, Phase
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import Training
from fedoperator.rounds.model import exchange_setup
from fedoperator.rounds.observed import SITE_AWAY
from fedoperator.rounds.participants import contributions
from fedoperator.verdicts import attendance, main_metric, membership_risk, memorization


def build_folder_fields(training: Training, rounds: Iterable[FederatedRound]) -> dict[str, object]:
    """The status fields that say that all participants have folders; empty if one is missing."""
    if not exchange_setup.has_folders(training, rounds):
        return {}
    names = exchange_setup.hash_participants(training.spec)
    return {"folders": names, "prepared_generation": training.generation}


def _published_rounds(rounds: Rounds) -> list[FederatedRound]:
    return [r for _, r in sorted(rounds.items()) if r.status.global_model is not None]


def find_newest_model(training: Training, rounds: Rounds) -> GlobalModel | None:
    published = _published_rounds(rounds)
    return published[-1].status.global_model if published else training.status.global_model


def count_lost_updates(training: Training, rounds: Rounds) -> int:
    """The count in the status, plus the losses of the rounds that it does not know as published."""
    count, known = training.status.lost_updates or 0, training.status.global_model
    for rnd in _published_rounds(rounds):
        if known is None or rnd.spec.round > known.round:
            count += len(attendance.list_absences(training.spec, rnd))
    return count


def build_metric_fields(training: Training, rounds: Rounds) -> dict[str, object]:
    """The status fields for the metrics of the last evaluated models."""
    found: dict[str, object] = {}
    first = 0 if training.spec.only_evaluates else 1  # otherwise round 0 is only a baseline
    evaluated = [r for r in _published_rounds(rounds) if r.status.metrics and r.spec.round >= first]
    # A round that was deleted and recreated has no metrics, so keep those in the status.
    if evaluated and evaluated[-1].spec.round >= (training.status.evaluated_round or 0):
        found["evaluated_round"] = evaluated[-1].spec.round
        found["metrics"] = evaluated[-1].status.metrics
        found["from_counts"] = evaluated[-1].status.from_counts
        found["label_scores"] = evaluated[-1].status.label_scores
        found["spread"] = evaluated[-1].status.spread
    return found | {"evaluations": _list_evaluations(training, evaluated) or None}


def _list_evaluations(training: Training, new: Sequence[FederatedRound]) -> list[PastEvaluation]:
    """Each keeps three metrics, because the main one may change as the model improves."""
    known = {one.round: one for one in training.status.evaluations or ()}
    for rnd in new:
        names = main_metric.rank([rnd.status.metrics], training.spec)[:3]
        names += [name for name in memorization.BY_ROUND if name in rnd.status.metrics]
        metrics = {name: rnd.status.metrics[name] for name in names}
        number = rnd.spec.round
        risk = membership_risk.find(training.status, number, rnd)
        known[number] = PastEvaluation(round=number, metrics=metrics, membership_risk=risk)
    return [known[number] for number in sorted(known)[-MAX_EVALUATIONS:]]


def format_reported(
    training: Training, current: FederatedRound, phase: Phase, missing_at_end: Sequence[str]
) -> str:
    """`1/2` for kubectl, in which a participant that is left out does not look like a success."""
    spec, tasks = training.spec, current.status.participants
    if spec.only_evaluates:
        names = set(spec.evaluator_names)
        done = {task.name for task in current.status.evaluation if task.state == "Reported"}
        return f"{len(done & names)}/{len(names)}"
    absent = [*contributions.list_absent(spec, current), *missing_at_end]
    if phase == "Succeeded" and absent:
        return f"{len(spec.participants) - len(absent)}/{len(spec.participants)}"
    left_out = spec.by_name.keys() & {*current.excluded, *current.spec.spent}
    count = sum(task.state in ("Reported", "Accepted") for task in tasks)
    return f"{count}/{len(left_out | {task.name for task in tasks})}"


def format_accepted(participants: Sequence[TaskStatus]) -> str:
    """`2/3`: the numbers of accepted and invited participants; empty for the initial model."""
    count = sum(p.state == "Accepted" for p in participants)
    return f"{count}/{len(participants)}" if participants else ""


def format_shares(participants: Sequence[TaskStatus]) -> str:
    """`north 159 (0.249), south 479 (0.751)`: samples and shares, in at most 250 characters."""
    parts = [
        f"{p.name} {p.samples if p.samples is not None else '?'} ({p.weight:.3f})"
        for p in participants
        if p.state == "Accepted" and p.weight is not None
    ]
    return join_truncated(parts)


def format_quarantine(left_out: Mapping[str, int]) -> str:
    """`north up to round 8`: the participants in quarantine, in at most 250 characters."""
    return join_truncated([f"{name} up to round {until}" for name, until in left_out.items()])


def join_truncated(parts: Sequence[str]) -> str:
    text = ", ".join(parts)
    return text if len(text) <= 250 else text[:247].rpartition(",")[0] + " ..."


def count_participants(participants: Sequence[TaskStatus], quarantined: int) -> ParticipantCounts:
    states = [p.state for p in participants]
    return ParticipantCounts(
        invited=len(states),
        running=sum(p.state == "Running" and p.reason != SITE_AWAY for p in participants),
        reported=states.count("Reported") + states.count("Accepted"),
        failed=sum(p.is_lost for p in participants),
        quarantined=quarantined,
    )
