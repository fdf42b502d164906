"""The common part of FedAdam, FedYogi and FedAdagrad, which Reddi, Charles, Zaheer, Garrett, Rush,
Konečný, Kumar and McMahan define in "Adaptive federated optimization", ICLR 2021
(arXiv:2003.00295), Algorithm 2.
"""

from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.strategies.base import Strategy

MAX_DELTA = 1e19
"""Largest |d| in the second moment v; its square fits into fp32, so v never overflows."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Adaptive(Strategy):
    """An adaptive server step: m ← β1 m + (1-β1) d; v ← `second_moment`; w ← w + η m / (√v + τ).

    d is the weighted mean of the updates, sum_k (n_k / n) d_k. As in the paper, the second moment v
    starts at τ², and there is no bias correction.
    """

    learning_rate: float
    beta1: float
    tau: float

    @property
    def slots(self) -> Mapping[str, float]:
        return {"m": 0.0, "v": self.tau**2}

    def second_moment(self, v: Array, square: Array) -> None:
        """Update the second moment v in place; `second_moment` may overwrite `square` (d²)."""
        raise NotImplementedError

    def step(self, base: Array, delta: Array, slots: Mapping[str, Array]) -> Array:
        """Return a piece of the next global model w; update the moments m and v in place."""
        m, v = slots["m"], slots["v"]
        square = np.minimum(np.abs(delta), MAX_DELTA)
        np.multiply(square, square, out=square)
        np.multiply(delta, 1 - self.beta1, out=delta)
        np.multiply(m, self.beta1, out=m)
        np.add(m, delta, out=m)
        self.second_moment(v, square)
        np.sqrt(v, out=square)
        np.add(square, self.tau, out=square)
        np.divide(m, square, out=delta)
        np.multiply(delta, self.learning_rate, out=delta)
        return np.add(base, delta, out=delta)
