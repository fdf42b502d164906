"""Server momentum: Hsu, Qi and Brown define FedAvgM in "Measuring the effects of non-identical data
distribution for federated visual classification", 2019 (arXiv:1909.06335), section 4.3.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.strategies.base import Strategy


@dataclass(frozen=True, slots=True, kw_only=True)
class FedAvgM(Strategy):
    """Server momentum: v ← β v + d, w ← w + η v, with d = sum_k (n_k / n) d_k.

    The paper writes the update with the opposite sign (Δw = -d, w ← w - v), and has η = 1.
    """

    name: ClassVar[str] = "FedAvgM"
    learning_rate: float
    momentum: float

    def step(self, base: Array, delta: Array, slots: Mapping[str, Array]) -> Array:
        """Update the momentum, v ← β v + d, and return w + η v."""
        v = slots["momentum"]
        np.multiply(v, self.momentum, out=v)
        np.add(v, delta, out=v)
        np.multiply(v, self.learning_rate, out=delta)
        return np.add(base, delta, out=delta)
