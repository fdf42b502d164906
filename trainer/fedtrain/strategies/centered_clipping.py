"""Clipped mean: Karimireddy, He and Jaggi define centered clipping in "Learning from history for
Byzantine robust optimization", ICML 2021 (arXiv:2012.10333), Algorithm 2.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.strategies.base import Strategy, UpdateStats
from fedtrain.strategies.distances import distances_to


@dataclass(frozen=True, slots=True, kw_only=True)
class CenteredClipping(Strategy):
    """Clip updates around a center v: v ← v + (1/n) sum_k (d_k - v) min(1, τ / ||d_k - v||), L
    times; d = v.

    τ is the parameter `radius`, and L the parameter `iterations`. The center v starts at the last
    round's v, and at zero in the first round. Every center v is a linear combination of the deltas
    and the last round's v, so the coefficients of v follow from the inner products alone. Centered
    clipping ignores sample weights.
    """

    name: ClassVar[str] = "CenteredClipping"
    center: ClassVar[str | None] = "center"
    radius: float
    iterations: int

    def coefficients(self, stats: UpdateStats) -> Array:
        """K+1 coefficients: one for each delta, then one for the last round's center v."""
        assert stats.products is not None
        count = len(stats.weights)
        coefficients = np.zeros(count + 1)
        coefficients[-1] = 1.0
        for _ in range(self.iterations):
            distances = distances_to(stats.products, coefficients)[:count]
            share = self.radius / np.maximum(distances, self.radius) / count
            coefficients *= max(1.0 - share.sum(), 0.0)
            coefficients[:count] += share
        return coefficients

    def buffer_weights(self, stats: UpdateStats, coefficients: Array) -> Array:
        """Buffers' weights, proportional to the deltas' coefficients: clipped deltas weigh less."""
        own = coefficients[: len(stats.weights)]
        weights: Array = own / own.sum()
        return weights

    def step(self, base: Array, delta: Array, slots: Mapping[str, Array]) -> Array:
        """Return the next global model w + v, and keep the center v for the next round."""
        np.copyto(slots["center"], delta)
        return np.add(base, delta, out=delta)
