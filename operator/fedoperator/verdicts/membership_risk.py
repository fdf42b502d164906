"""Finds the participants whose training records a model gives away, which a mean AUC can hide."""

from fedoperator.api.round import FederatedRound
from fedoperator.api.round_status import RoundStatus
from fedoperator.api.status import MembershipRisk, ParticipantValue, TrainingStatus
from fedoperator.common.formatting import pluralize
from fedtrain.contract import CHECKED_PARTICIPANTS, Memorization


def read_checks(status: RoundStatus) -> dict[str, Memorization]:
    """The checks behind a round's totals, by participant."""
    checks = {}
    for task in status.evaluation:
        check = Memorization.from_metrics(task.metrics)
        if task.state == "Reported" and check is not None:
            checks[task.name] = check
    return checks


def measure(status: RoundStatus) -> MembershipRisk | None:
    """The risk of a round's model, or None if the round does not tell."""
    checks = read_checks(status)
    at_risk = [name for name in sorted(checks) if checks[name].tells_records_apart]
    if at_risk:
        name = max(at_risk, key=lambda name: checks[name].auc)
        worst = ParticipantValue(name=name, value=checks[name].auc)
        return MembershipRisk(participants=len(at_risk), worst=worst)
    # A large round may have dropped figures that are part of its totals.
    if not checks or len(checks) < status.metrics.get(CHECKED_PARTICIPANTS, 0):
        return None
    return MembershipRisk(participants=0)


def find(
    status: TrainingStatus, number: int, record: FederatedRound | None
) -> MembershipRisk | None:
    """The risk of the model of the round `number`. The status keeps it once `record` is deleted."""
    if record is not None and (risk := measure(record.status)) is not None:
        return risk
    if status.result is not None and status.result.round == number:
        return status.result.membership_risk
    return {past.round: past.membership_risk for past in status.evaluations or ()}.get(number)


def describe(risk: MembershipRisk | None) -> str:
    """The clause that follows a mean AUC, or "" if the check has found no risk."""
    if risk is None:
        return "that mean does not rule out a risk at a single participant"
    if risk.worst is None:
        return ""
    where = f"{risk.worst.name} (AUC {risk.worst.value:.2f})"
    if risk.participants > 1:
        where += f" and {pluralize(risk.participants - 1, 'other')}"
    return f"one can guess which records were trained on at {where}"
