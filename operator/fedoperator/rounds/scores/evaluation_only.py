"""Ends a training with `rounds: 0`, whose only result is the evaluation of the initial model."""

from collections.abc import Sequence

from fedoperator.api.status import Phase
from fedoperator.api.task_status import TaskStatus
from fedoperator.api.training import TrainingSpec
from fedoperator.common.formatting import pluralize
from fedoperator.rounds.observed import Problem
from fedoperator.rounds.participants import contributions


def describe_end(spec: TrainingSpec, tasks: Sequence[TaskStatus]) -> tuple[Phase, Problem]:
    """The outcome once all `tasks` of the evaluation are over. It takes one result to succeed."""
    reported = {task.name for task in tasks if task.state == "Reported"}
    if not reported:
        first = next(task for task in tasks if task.state != "Dropped")
        cause = f"{first.name}: {first.reason or first.state}: {first.message}"
        return "Failed", Problem(reason="NotEvaluated", message=f"no evaluation succeeded; {cause}")
    absent = [name for name in spec.evaluator_names if name not in reported]
    who = pluralize(len(reported), "participant") if len(reported) > 1 else min(reported)
    text = f"{who} evaluated {describe_model(spec)}, and nothing was trained"
    end = Problem(reason="EvaluationDone", message=text)
    return "Succeeded", contributions.qualify(end, contributions.describe_names(absent))


def describe_model(spec: TrainingSpec) -> str:
    """Where the evaluated model comes from."""
    if spec.model.earlier is not None:
        return f"{spec.model.earlier_title} of {spec.model.earlier}"
    if spec.model.claim_name is not None:
        return f"the model in {spec.model.claim_name}/{spec.model.path}"
    if spec.recipe is not None:
        return spec.model.hub or "the base model"
    return "the model that the script builds"
