"""The status lines that the agent prints about each task."""

from fedoperator.common.formatting import pluralize
from fedoperator.protocol.offers import Offer
from fedoperator.resources.task_result import SITE_DISK_FAILED, reason_at_site
from fedoperator.rounds.observed import WorkloadState
from fedoperator.sites.agent.initial_models import ALREADY_SENT
from fedoperator.sites.agent.steps import (
    DATA_KEEPS_CHANGING,
    DATA_MISSING,
    Action,
    NextStep,
    TaskState,
)
from fedoperator.sites.agent.transport.meter import TransferStatus
from fedoperator.sites.records.consent import blockers
from fedoperator.sites.records.consent.coverage import consent_name
from fedtrain.common.sizes import format_bytes
from fedtrain.contract import Role

_ACTIVITIES = {
    Role.INIT: "is creating the initial model",
    Role.TRAIN: "is training",
    Role.EVALUATE: "is evaluating the global model",
    Role.PERSONALIZE: "is training a personalized model",
    Role.ALONE: "is training alone, as a baseline",
    Role.OPEN: "is unmasking the sum of the updates",
}

_START_REASONS = (
    SITE_DISK_FAILED,
    "LedgerDamaged",
    "Queued",
    ALREADY_SENT.reason,
    DATA_KEEPS_CHANGING,
    DATA_MISSING,
)
"""Reasons for which a task cannot start, and that no other line shows."""

_MAX_LINES = 5
"""Lines of blockers that are joined in one line; `fedtrain consent` shows them all."""


def format_devices(gpus: int) -> str:
    if gpus:
        return f"found {pluralize(gpus, 'NVIDIA GPU')} for this site's tasks"
    return "found no NVIDIA GPU, so tasks run on the CPU unless torch finds another kind"


def format_title(offer: Offer) -> str:
    task = offer.task
    number = "" if offer.is_early or task.probe else f", round {task.round}"
    return f"{task.training}{number}: {task.participant}"


def format_status(offer_id: str, state: TaskState, step: NextStep, flags: str) -> str:
    """Describe a task's state, or return "". `flags` select the site in a command."""
    workload, offer = state.workload, state.offer
    if offer is None:
        invalid = state.offered.invalid if state.offered else None
        return "" if invalid is None else f"rejected the offer {offer_id}: {invalid.message}"
    title = format_title(offer)
    if state.is_refused:
        answer = "withdrawn consent" if state.is_withdrawn else "refused the training"
        return f"{title} is not taking part: the data owner has {answer}"
    if state.lacks_consent and step.action in (Action.ASK, Action.END):
        why = "; ".join(blockers.list_lines(state.blockers)[:_MAX_LINES])
        command = f"fedtrain consent {consent_name(offer)} {flags}"
        how = f"answer on the web page (`fedtrain ui {flags}`), or run `{command}`"
        return f"{title} is waiting for consent: {why}; {how}"
    if workload is None and state.blockers and not state.lacks_consent:
        return f"{title} cannot start: {'; '.join(blockers.list_lines(state.blockers))}"
    if step.action is Action.START and state.problem and state.problem.reason in _START_REASONS:
        return f"{title} cannot start: {state.problem.message}"
    if step.action is Action.FETCH and state.problem is not None:
        return f"{title} could not download its files: {state.problem.message}"
    if state.transfer is not None and step.action in (Action.FETCH, Action.SEND):
        verb = "download" if step.action is Action.FETCH else "upload"
        return f"{title} {format_transfer(verb, state.transfer)}"
    if workload is None or step.action is not Action.WAIT:
        return ""
    if workload.state is WorkloadState.READY:
        return f"{title} {_ACTIVITIES[offer.task.role]}"
    problem = state.problem or workload.problem
    verb = "failed" if workload.finished else "is waiting"
    return f"{title} {verb}: {reason_at_site(problem.reason)}: {problem.message}" if problem else ""


def format_transfer(verb: str, transfer: TransferStatus) -> str:
    if transfer.problem is not None:
        return f"cannot {verb}: {transfer.problem.message}; retrying"
    rate = "" if transfer.rate is None else f" at {format_bytes(transfer.rate)}/s"
    return f"is {verb}ing: {transfer.share}{rate}"
