"""The figures that travel as metrics, but are no scores of a model."""

from collections.abc import Mapping

from fedtrain.contract.memorization import MEMORIZATION_METRICS

__all__ = ["ONLY_ALONE_RIGHT", "ONLY_SHARED_RIGHT", "PAIRED_METRICS", "select_scores"]


ONLY_SHARED_RIGHT = "only_shared_right"
"""A metric of a recipe's baseline Alone: the number of test records that the last global model got
right, as in `accuracy`, and the model trained alone did not."""

ONLY_ALONE_RIGHT = "only_alone_right"
"""The number of test records for which it is the other way around."""

PAIRED_METRICS = (ONLY_SHARED_RIGHT, ONLY_ALONE_RIGHT)

_NO_SCORES = frozenset((*MEMORIZATION_METRICS, *PAIRED_METRICS))


def select_scores[T](metrics: Mapping[str, T]) -> dict[str, T]:
    """Only the metrics that say how good a model is."""
    return {name: value for name, value in metrics.items() if name not in _NO_SCORES}
