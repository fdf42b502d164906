"""Geometric median: Pillutla, Kakade and Harchaoui compute the geometric median with the smoothed
Weiszfeld algorithm in "Robust aggregation for federated learning", IEEE Transactions on Signal
Processing 70, 2022 (arXiv:1912.13445), Algorithm 2.
"""

from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.strategies.base import Strategy, UpdateStats
from fedtrain.strategies.distances import distances_to, squared_distances


@dataclass(frozen=True, slots=True, kw_only=True)
class GeometricMedian(Strategy):
    """The geometric median d = argmin_v sum_k α_k ||v - d_k||, α_k = n_k / n, by v ← sum_k β_k d_k
    / sum_k β_k, β_k = α_k / max(ν, ||v - d_k||); ν is `epsilon`.

    Every estimate v of the median is a linear combination of the deltas, so its coefficients follow
    from the inner products alone. The aggregator reads the deltas twice, whatever the number of
    iterations.

    For the first estimate v, the α-weighted median of d_k's distances to all deltas replaces ||v -
    d_k||. An outlier of 1e30 therefore has no weight from the first estimate on. If the first
    estimate were the mean, each iteration would remove only a part of the outlier.
    """

    name: ClassVar[str] = "GeometricMedian"
    iterations: int
    epsilon: float

    def coefficients(self, stats: UpdateStats) -> Array:
        """The coefficients β_k / sum_k β_k after the last iteration that changes them."""
        assert stats.products is not None
        coefficients = self._reweight(stats.weights, median_distances(stats))
        for _ in range(self.iterations):
            last = coefficients
            coefficients = self._reweight(stats.weights, distances_to(stats.products, last))
            if np.array_equal(coefficients, last):
                break
        return coefficients

    def _reweight(self, alpha: Array, distances: Array) -> Array:
        beta: Array = alpha / np.maximum(distances, self.epsilon)
        coefficients: Array = beta / beta.sum()
        return coefficients

    def buffer_weights(self, stats: UpdateStats, coefficients: Array) -> Array:
        """Buffers take the parameters' weights: an update far from the median weighs little."""
        return coefficients


def median_distances(stats: UpdateStats) -> Array:
    """For each delta, the weighted median of its distances to all deltas and itself, as (K,)."""
    assert stats.products is not None
    distances = np.sqrt(squared_distances(stats.products))
    order = np.argsort(distances, axis=1, kind="stable")
    below = np.cumsum(stats.weights[order], axis=1)
    at = np.argmax(below >= 0.5 * below[:, -1:], axis=1)
    each = np.arange(len(order))
    return np.asarray(distances[each, order[each, at]])
