"""Control variates: Karimireddy, Kale, Mohri, Reddi, Stich and Suresh define SCAFFOLD in "SCAFFOLD:
stochastic controlled averaging for federated learning", ICML 2020 (arXiv:1910.06378), Algorithm 1,
option II.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.strategies.base import Strategy, UpdateStats


@dataclass(frozen=True, slots=True, kw_only=True)
class Scaffold(Strategy):
    """The server's step: x ← x + (η_g / |S|) sum_S d_i; c ← c + (1/N) sum_S (c_i⁺ − c_i).

    S is the set of accepted participants, and N the number of all participants. A participant's own
    steps are y ← y − η (g − c_i + c), see `fedtrain.participant.scaffold`. In option II a control
    variate changes by c_i⁺ − c_i = −c − d_i / (K_i η). The server computes c_i⁺ − c_i itself, so
    participants send only their updates d_i. `UpdateStats.lengths` holds K_i η for each
    participant. As in the paper, sample weights do not count: with weights, the corrections c − c_i
    would not sum to zero.
    """

    name: ClassVar[str] = "SCAFFOLD"
    learning_rate: float

    def coefficients(self, stats: UpdateStats) -> Array:
        """The coefficients of the deltas: 1 / |S| each."""
        return np.full(len(stats.weights), 1 / len(stats.weights))

    def buffer_weights(self, stats: UpdateStats, coefficients: Array) -> Array:
        """Floating buffers take the plain mean of the participants' buffers."""
        return coefficients

    def slot_sums(self, stats: UpdateStats) -> Mapping[str, Array]:
        """The server's control variate: c ← (1 − |S| / N) c − sum_S d_i / (N K_i η)."""
        assert stats.lengths is not None
        count = len(stats.weights)
        everybody = max(stats.population, count)
        own = -1 / (everybody * stats.lengths)
        return {"control": np.append(own, 1 - count / everybody)}

    def step(self, base: Array, delta: Array, slots: Mapping[str, Array]) -> Array:
        """Return the next global model x + η_g d; `slot_sums` has already updated c."""
        np.multiply(delta, self.learning_rate, out=delta)
        return np.add(base, delta, out=delta)
