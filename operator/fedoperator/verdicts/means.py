"""Averages a metric over evaluators."""

import math
import re
from collections.abc import Mapping, Sequence

from fedoperator.api.baseline_status import COLUMNS, ParticipantScores
from fedoperator.api.metric_names import normalize
from fedoperator.api.training import TrainingSpec
from fedtrain import contract

_PERPLEXITY = re.compile("(?!(.*_)?log_)(.*_)?(perplexity|ppl)")


def weigh(spec: TrainingSpec, samples: Mapping[str, int | None]) -> dict[str, float]:
    """Each evaluator's weight by spec.weight with its limit. All weights are equal if
    an evaluator reported no samples."""
    by = spec.weight.unit if all(samples.values()) else "Uniform"
    return {
        name: contract.compute_weight(count or 0, by, spec.weight.max)
        for name, count in samples.items()
    }


def average(metric: str, values: Mapping[str, float], weights: Mapping[str, float]) -> float:
    """The weighted mean of the evaluators' values. That of perplexities is geometric, which makes
    it the perplexity of the mean loss."""
    total = sum(weights[name] for name in values)
    shares = [(value, weights[name] / total) for name, value in values.items()]
    if _PERPLEXITY.fullmatch(normalize(metric)) and all(value > 0 for value in values.values()):
        return math.prod(math.pow(value, share) for value, share in shares)
    return sum(value * share for value, share in shares)


def select_comparable(rows: Sequence[ParticipantScores], metric: str) -> set[str]:
    """The evaluators in the baselines' means, who have the metric for each model that anybody has.

    An evaluator that is missing from only one mean would tilt the comparison.
    """
    models = [model for model in COLUMNS if any(metric in getattr(row, model) for row in rows)]
    return {row.name for row in rows if all(metric in getattr(row, model) for model in models)}
