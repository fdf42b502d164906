"""The figures that travel as metrics, but are no scores of a model.

A recipe pairs the answers of a shared model with those of a rival. Whichever of the two is
evaluated later reports the result: the shared model against `initial`, or else the rival.
"""

from collections.abc import Mapping

from fedtrain.contract.memorization import MEMORIZATION_METRICS
from fedtrain.contract.results import METRICS_LIMIT

ONLY_SHARED_RIGHT = "only_shared_right"
"""The number of test records that the shared model got right, as in `accuracy`, and its rival did
not. A group of records weighs more."""

ONLY_ALONE_RIGHT = "only_alone_right"
ONLY_RIVAL_RIGHT = {
    "initial": "only_initial_right",
    "alone": ONLY_ALONE_RIGHT,
    "adapted": "only_adapted_right",
}
"""By rival, the number of test records for which it is the other way around."""

DECIDING_SCORES = ("field_f1", "accuracy", "rougeL", "micro_f1", "loss")
"""The scores by which a recipe's verdict can go, in order of preference. Each is a ratio of two
sums over the test records."""

SHARED_LEAD = "shared_lead"
"""The shared model's score minus its rival's, for the first of those scores besides accuracy."""

SHARED_LEAD_ERROR = "shared_lead_error"
"""The standard error of that lead, if the two models are equally good."""

GROUP_SIZE = "test_records_per_group"
"""How many test records count as one, if that is above 1. They do if they share a person or a
text, or if a few of them have most of the entities or values of an F1 score."""

TEST_CHECKSUM = "test_records_checksum"
"""24 bits that tell whether two evaluations of SFT scored the same records of the same files."""

COMPARISON_METRICS = (
    ONLY_SHARED_RIGHT,
    *ONLY_RIVAL_RIGHT.values(),
    SHARED_LEAD,
    SHARED_LEAD_ERROR,
    GROUP_SIZE,
    TEST_CHECKSUM,
)

_NO_SCORES = frozenset((*MEMORIZATION_METRICS, *COMPARISON_METRICS))


def limit_metrics[T](metrics: Mapping[str, T]) -> dict[str, T]:
    """The first `METRICS_LIMIT` metrics, and the `COMPARISON_METRICS`, which come on top."""
    dropped = set([name for name in metrics if name not in COMPARISON_METRICS][METRICS_LIMIT:])
    return {name: value for name, value in metrics.items() if name not in dropped}


def select_scores[T](metrics: Mapping[str, T]) -> dict[str, T]:
    """Only the metrics that say how good a model is."""
    return {name: value for name, value in metrics.items() if name not in _NO_SCORES}
