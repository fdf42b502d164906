"""The lines that `fedtrain site run` prints about each piece of work."""

from fedoperator.resources.site_protocol import Offer
from fedoperator.rounds.observed import WorkloadState
from fedoperator.sites.agent.steps import Action, NextStep, TaskState
from fedtrain.contract import Role

_ACTIVITIES = {
    Role.INIT: "makes the initial model",
    Role.TRAIN: "trains",
    Role.EVALUATE: "evaluates the global model",
    Role.PERSONALIZE: "trains a model of its own",
    Role.ALONE: "repeats all rounds alone, as a baseline",
    Role.OPEN: "opens the sum of the updates",
}

_MAX_VIOLATIONS = 5
"""Maximum number of reasons in one line why a consent does not cover the work; `fedtrain consent`
shows all reasons."""


def format_title(offer: Offer) -> str:
    task = offer.task
    return f"{task.training}, round {task.round}: {task.participant}"


def format_status(offer_id: str, state: TaskState, step: NextStep, command: str) -> str:
    """A sentence on what happens to a piece of work now, or an empty text if there is nothing to
    say. command: the command with which the owner of the data answers the coordinator's request."""
    child, offer = state.workload, state.offered.offer if state.offered else None
    if offer is None:
        invalid = state.offered.invalid if state.offered else None
        return "" if invalid is None else f"refuses the work {offer_id}: {invalid.message}"
    if state.is_refused:
        return (
            f"{format_title(offer)} does not take part: the owner of the data refuses the training"
        )
    if state.violations and step.action in (Action.ASK, Action.END):
        why = "; ".join(state.violations[:_MAX_VIOLATIONS])
        return f"{format_title(offer)} waits for consent: {why}; to answer, run `{command}`"
    if child is None and state.unmet:
        return f"{format_title(offer)} cannot start: {'; '.join(state.unmet)}"
    if step.action is Action.FETCH and state.problem is not None:
        return f"{format_title(offer)} has not fetched its files yet: {state.problem.message}"
    if child is None or step.action is not Action.WAIT:
        return ""
    if child.state is WorkloadState.READY:
        return f"{format_title(offer)} {_ACTIVITIES[offer.task.role]}"
    problem, what = state.problem or child.problem, "failed" if child.finished else "waits"
    return f"{format_title(offer)} {what}: {problem.reason}: {problem.message}" if problem else ""
