"""Removes the settings that a new privacy budget or secure aggregation forbids.

The validation rules decide what is forbidden. This module only knows what a training can do
without, so images or a participant's local layers, for example, remain an error.
"""

from typing import Any

from fedoperator.api.validation.shared_noise import LOCAL_SETTINGS
from fedoperator.cli.commands.site.invite.budget_edits import ONE_STEP
from fedoperator.cli.commands.site.invite.reasons import Reasons
from fedoperator.client import cluster_fields, manifest

_NO_SCORES = "sites keep their scores under a budget"
_DISPENSABLE = {
    "spec.evaluation.memorization": "a budget would not cover the figures of that check",
    "spec.result": "a budget does not cover choosing the best model; you get the last one",
    "spec.stop": _NO_SCORES,
    "spec.keep.best": _NO_SCORES,
    "spec.keep.metric": _NO_SCORES,
    "spec.recipe.duration": "rounds now need a fixed number of steps",
    "spec.recipe.headStart": "a private or signed round cannot begin early",
    "spec.recipe.packing": "a budget needs a pass for each person",
    "spec.recipe.fsdp": "a budget clips whole gradients; check GPU memory with `fedtrain plan`",
    "spec.weight": "every person counts the same with shared noise",
    "spec.weight.by": "sites report no tokens under a budget",
    "spec.strategy.normBound": "it would scale the shared noise down",
    "spec.optimizerState": "only the aggregator takes steps with shared noise",
    **{f"spec.recipe.{name}": ONE_STEP for name in LOCAL_SETTINGS},
}
"""The fields that may be removed, each with the reason that the user reads."""


def remove_forbidden(training: dict[str, Any], reasons: Reasons) -> None:
    """Remove each dispensable field that breaks a rule."""
    problems = manifest.find_problems(cluster_fields.fill_in(training))
    forbidden = {problem.field for problem in problems}
    if _has_no_scores(training["spec"]):
        forbidden.add("spec.keep.metric")  # It is valid, but would be reported as missing.
    for field, reason in _DISPENSABLE.items():
        if field in forbidden:
            with reasons.because(reason):
                _remove_field(training, field)


def _has_no_scores(spec: dict[str, Any]) -> bool:
    budget = (spec.get("privacy") or {}).get("budget")
    evaluator = (spec.get("evaluation") or {}).get("evaluator")
    return budget is not None and evaluator is None


def _remove_field(document: dict[str, Any], field: str) -> None:
    *parents, name = field.split(".")
    for parent in parents:
        document = document.get(parent) or {}
    document.pop(name, None)
