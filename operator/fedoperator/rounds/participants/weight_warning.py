"""Warns when a participant's size counts twice: in its number of steps, and in its weight.

The warning is kept as a condition, so it is given once, whoever misses or joins later rounds.
"""

from fedoperator.api.base import Condition
from fedoperator.api.round import FederatedRound, Rounds
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import TrainingSpec
from fedoperator.rounds.context import Context
from fedtrain import contract

CONDITION = "WeightWarning"
REASON = "UnequalWeights"

MAX_RATIO = 3
"""Participants whose sizes differ by more than this factor are very unequal."""


def get_condition(status: TrainingStatus) -> Condition | None:
    return next((one for one in status.conditions if one.type == CONDITION), None)


def add_condition(context: Context, status: TrainingStatus, rounds: Rounds) -> TrainingStatus:
    """The status with the warning, if one of `rounds` is the first to deserve it."""
    if get_condition(status) is not None or not _counts_size_twice(context.spec):
        return status
    for number in sorted(rounds):
        if message := _describe_imbalance(context.spec, rounds[number]):
            warning = Condition(
                type=CONDITION,
                status="True",
                reason=REASON,
                message=message,
                last_transition_time=context.now,
                observed_generation=context.training.generation,
            )
            return status.replace(conditions=[*status.conditions, warning])
    return status


def _counts_size_twice(spec: TrainingSpec) -> bool:
    recipe = spec.recipe
    if recipe is None or spec.budget is not None or spec.weight.by == "Uniform":
        return False
    return recipe.steps is None and recipe.duration is None and spec.strategy.info.uses_weights


def _describe_imbalance(spec: TrainingSpec, rnd: FederatedRound) -> str | None:
    weights = {
        task.name: contract.compute_weight(task.samples, spec.weight.by, spec.weight.max)
        for task in rnd.status.participants
        if task.state == "Accepted" and task.samples
    }
    if not weights:
        return None
    large = max(weights, key=lambda name: weights[name])
    small = min(weights, key=lambda name: weights[name])
    ratio = weights[large] / weights[small]
    if ratio <= MAX_RATIO:
        return None
    remedy = "set weight: {by: Uniform} with twice the learningRate"
    if spec.fine_tune is None:
        remedy += ", and add personalization.fineTune"
        if spec.delivers_best:
            remedy += " in place of result: Best"
        remedy += ", whose models may forget the others' cases"
    return (
        f"round {rnd.spec.round}: {large} has {ratio:,.1f} times the weight of {small}, and with "
        f"epochs more records also mean more steps, so the model may serve {small} poorly; if "
        f"its cases differ, then in a new training, {remedy}"
    )
