"""The figures that travel as metrics, but are no scores of a model."""

from collections.abc import Mapping

from fedtrain.contract.memorization import MEMORIZATION_METRICS

ONLY_SHARED_RIGHT = "only_shared_right"
"""A metric of a recipe's baseline Alone: the number of test records that the last global model got
right, as in `accuracy`, and the model trained alone did not. A group of records weighs more."""

ONLY_ALONE_RIGHT = "only_alone_right"
"""The number of test records for which it is the other way around."""

GROUP_SIZE = "test_records_per_group"
"""How many test records share the person or the text of the average one, if that is above 1."""

INTERVAL_METRICS = (ONLY_SHARED_RIGHT, ONLY_ALONE_RIGHT, GROUP_SIZE)

_NO_SCORES = frozenset((*MEMORIZATION_METRICS, *INTERVAL_METRICS))


def select_scores[T](metrics: Mapping[str, T]) -> dict[str, T]:
    """Only the metrics that say how good a model is."""
    return {name: value for name, value in metrics.items() if name not in _NO_SCORES}
