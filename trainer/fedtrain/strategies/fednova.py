"""Normalised averaging: Wang, Liu, Liang, Joshi and Poor define FedNova in "Tackling the objective
inconsistency problem in heterogeneous federated optimization", NeurIPS 2020 (arXiv:2007.07481),
Algorithm 1.
"""

from dataclasses import dataclass
from typing import ClassVar

from fedtrain.files.layout import Array
from fedtrain.strategies.base import Strategy, UpdateStats


@dataclass(frozen=True, slots=True, kw_only=True)
class FedNova(Strategy):
    """The mean of normalised updates: x ← x + τ_eff sum_i p_i d_i / ‖a_i‖₁, with p_i = n_i / n and
    τ_eff = sum_i p_i ‖a_i‖₁.

    Participant i's update is d_i = −η G_i a_i, with the gradients G_i of its steps and their
    coefficients a_i. The division by ‖a_i‖₁ keeps a participant with more steps, or more momentum,
    from having more influence than n_i / n. If participants have different learning rates η_i,
    FedNova divides by the lengths η_i ‖a_i‖₁. With equal learning rates, lengths and norms ‖a_i‖₁
    give the same result. μ is the weight of a proximal term as in FedProx; the norm ‖a_i‖₁ includes
    the effect of μ.
    """

    name: ClassVar[str] = "FedNova"
    mu: float

    def coefficients(self, stats: UpdateStats) -> Array:
        """The coefficients p_i τ_eff / ‖a_i‖₁, which are p_i if all norms are equal.

        The coefficients' sum is 1 or more.
        """
        assert stats.lengths is not None
        effective = (stats.weights * stats.lengths).sum()
        coefficients: Array = stats.weights * effective / stats.lengths
        return coefficients
