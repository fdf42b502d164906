"""Server Adagrad: Reddi and others define FedAdagrad in "Adaptive federated optimization", ICLR
2021 (arXiv:2003.00295), Algorithm 2.
"""

from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.strategies.adaptive import MAX_DELTA, Adaptive


@dataclass(frozen=True, slots=True, kw_only=True)
class FedAdagrad(Adaptive):
    """Server Adagrad: m ← β1 m + (1-β1) d; v ← v + d²; w ← w + η m / (√v + τ)."""

    name: ClassVar[str] = "FedAdagrad"

    def second_moment(self, v: Array, square: Array) -> None:
        """Update the second moment: v ← v + d², limited so that the next sum cannot overflow."""
        np.add(v, square, out=v)
        np.minimum(v, MAX_DELTA**2, out=v)
