"""Invites participants again if a round can no longer reach its quorum."""

from collections.abc import Sequence

from fedoperator.api.base import truncate_time
from fedoperator.api.round import FederatedRound, RoundStatus, TaskStatus
from fedoperator.rounds import privacy_budget, quarantine, quorum, retry, selection
from fedoperator.rounds.context import Context


def invite_more(context: Context, rnd: FederatedRound) -> RoundStatus:
    """Invite the failed participants again, after a back-off, and as many new participants as the
    quorum lacks. A round can therefore succeed without a participant whose data is broken. Updates
    that participants have already reported still count."""
    spec, status = context.training.spec, rnd.status
    spent = privacy_budget.list_spent(spec, rnd)
    again = {p.name for p in status.participants if p.is_lost and spec.participant(p.name)}
    again -= {*spent}
    others = _pick_replacements(context, rnd, spent)
    broken = quorum.find_fatal_failure(status.participants, spec.participants)
    if spec.suspend or broken or quorum.ends_training(status.participants, spec.quorum):
        return status
    if not (again or others):
        return status.model_copy(update={"not_before": None})
    if status.not_before is None:
        misses = status.misses + 1
        wait = truncate_time(context.now + retry.backoff(misses))
        return status.model_copy(update={"misses": misses, "not_before": wait})
    if not context.is_past(status.not_before):
        return status
    old = [retry.reinvite(p) if p.name in again else p for p in status.participants]
    new = [TaskStatus(name=name) for name in others]
    return status.model_copy(update={"not_before": None, "participants": [*old, *new]})


def _pick_replacements(context: Context, rnd: FederatedRound, spent: Sequence[str]) -> list[str]:
    """The participants to invite next: as many uninvited ones as the quorum lacks; those in
    quarantine come last. spent: the participants whose patients have no privacy budget left."""
    spec, number, invited = context.training.spec, rnd.spec.round, rnd.status.participants
    excluded = {p.name for p in invited} | {*spent}
    names = [p.name for p in spec.participants if p.name not in excluded]
    possible = sum(p.is_open or p.state == "Reported" for p in invited)
    ranked = selection.shuffle(names, spec.selection, number)
    ranked = quarantine.sort_quarantined_last(ranked, rnd.spec.quarantined, number)
    return ranked[: max(0, spec.quorum.minimum - possible)]
