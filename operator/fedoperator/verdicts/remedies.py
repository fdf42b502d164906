"""Finds the settings that may help a participant whom the shared model serves badly."""

import enum

from fedoperator.api.training import TrainingSpec


class Remedy(enum.Enum):
    EQUAL_WEIGHTS = enum.auto()
    FINE_TUNING = enum.auto()


def list_remedies(spec: TrainingSpec) -> list[Remedy]:
    """Those that the spec lacks, and to which it could switch without another change."""
    if spec.evaluator is not None or len(spec.participants) < 2:
        return []  # the verdict is not about one participant among others
    found = []
    if _may_weigh_equally(spec):
        found.append(Remedy.EQUAL_WEIGHTS)
    if spec.fine_tune is None and not spec.delivers_best:
        found.append(Remedy.FINE_TUNING)
    return found


def may_add_alone(spec: TrainingSpec) -> bool:
    """Whether the spec could get the baseline Alone without another change."""
    if spec.model.earlier is not None:  # Alone would start from a shared model too
        return False
    is_by_all = spec.evaluation is None or spec.evaluation.by == "Participants"
    return is_by_all and spec.evaluator is None and not spec.delivers_best


def _may_weigh_equally(spec: TrainingSpec) -> bool:
    if spec.budget is not None:  # a small participant's update is the noisiest
        return False
    if spec.recipe is not None and spec.recipe.duration:  # which needs weights by tokens
        return False
    return spec.weighting in ("Samples", "Tokens") and spec.strategy.info.uses_weights
