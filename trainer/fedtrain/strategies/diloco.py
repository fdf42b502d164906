"""Nesterov momentum: Douillard, Feng, Rusu, Chhaparia, Donchev, Kuncoro, Ranzato, Szlam and Shen
define DiLoCo in "DiLoCo: distributed low-communication training of language models", 2023
(arXiv:2311.08105), Algorithm 1.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.strategies.base import Strategy


@dataclass(frozen=True, slots=True, kw_only=True)
class DiLoCo(Strategy):
    """Outer Nesterov momentum: v ← μ v + d, w ← w + η (d + μ v).

    DiLoCo's step equals torch.optim.SGD(lr=η, momentum=μ, nesterov=True) with -d as the gradient.
    In the paper, d is the plain mean of the workers' deltas; set `spec.weight.by` to Uniform for a
    plain mean.
    """

    name: ClassVar[str] = "DiLoCo"
    learning_rate: float
    momentum: float

    def step(self, base: Array, delta: Array, slots: Mapping[str, Array]) -> Array:
        """Update the momentum, v ← μ v + d, and return w + η (d + μ v)."""
        v = slots["momentum"]
        np.multiply(v, self.momentum, out=v)
        np.add(v, delta, out=v)
        np.add(delta, v * self.momentum, out=delta)
        np.multiply(delta, self.learning_rate, out=delta)
        return np.add(base, delta, out=delta)
