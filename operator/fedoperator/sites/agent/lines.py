"""The lines that `fedtrain site run` prints about each piece of work."""

from fedoperator.objects.remote import Offer
from fedoperator.rounds.observed import ChildState
from fedoperator.sites.agent.steps import Action, NextStep, WorkState
from fedtrain.contract import Role

_DOES = {
    Role.INIT: "makes the initial model",
    Role.TRAIN: "trains",
    Role.EVALUATE: "evaluates the global model",
    Role.PERSONALIZE: "trains a model of its own",
    Role.ALONE: "repeats all rounds alone, as a baseline",
    Role.OPEN: "opens the sum of the updates",
}

_REFUSALS = 5
"""Maximum number of reasons in one line why a consent does not cover the work; `fedtrain consent`
shows all reasons."""


def title(offer: Offer) -> str:
    task = offer.task
    return f"{task.training}, round {task.round}: {task.participant}"


def line(id: str, work: WorkState, step: NextStep, command: str) -> str:
    """A sentence on what happens to a piece of work now, or an empty text if there is nothing to
    say. command: the command with which the owner of the data answers the coordinator's request."""
    child, offer = work.child, work.offered.offer if work.offered else None
    if offer is None:
        unfit = work.offered.unfit if work.offered else None
        return "" if unfit is None else f"refuses the work {id}: {unfit.message}"
    if work.is_refused:
        return f"{title(offer)} does not take part: the owner of the data refuses the training"
    if work.refusals and step.action in (Action.ASK, Action.END):
        why = "; ".join(work.refusals[:_REFUSALS])
        return f"{title(offer)} waits for consent: {why}; to answer, run `{command}`"
    if child is None and work.lacks:
        return f"{title(offer)} cannot start: {'; '.join(work.lacks)}"
    if step.action is Action.FETCH and work.trouble is not None:
        return f"{title(offer)} has not fetched its files yet: {work.trouble.message}"
    if child is None or step.action is not Action.WAIT:
        return ""
    if child.state is ChildState.READY:
        return f"{title(offer)} {_DOES[offer.task.role]}"
    trouble, what = work.trouble or child.trouble, "failed" if child.finished else "waits"
    return f"{title(offer)} {what}: {trouble.reason}: {trouble.message}" if trouble else ""
