"""Warns of a strategy with which a recipe cannot train.

This is no validation rule, because that would also refuse every edit of a stored training.
"""

from fedoperator.api.training import TrainingSpec

REASON = "StrategyUnusable"


def find_warning(spec: TrainingSpec) -> str | None:
    if spec.recipe is None or spec.only_evaluates or not spec.strategy.info.counts_steps:
        return None
    return (
        f"spec.strategy: a recipe cannot use {spec.strategy.name}, which needs SGD instead of "
        "AdamW, so the training will fail; remove it, and for participants of unequal size, set "
        "weight: {by: Uniform}"
    )
