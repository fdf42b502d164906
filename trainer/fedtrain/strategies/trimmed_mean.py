"""Trimmed mean: Yin, Chen, Ramchandran and Bartlett define the trimmed mean in "Byzantine-robust
distributed learning: towards optimal statistical rates", ICML 2018 (arXiv:1803.01498), Definition
2.
"""

from dataclasses import dataclass
from typing import ClassVar

from fedtrain.files.layout import Array
from fedtrain.strategies.base import Strategy
from fedtrain.strategies.sorting import mean, normalize_zeros, sort_rows


@dataclass(frozen=True, slots=True, kw_only=True)
class TrimmedMean(Strategy):
    """For each coordinate j, d_j is the mean of the participants' values d_kj without the b largest
    and b smallest values; b is `trim`.

    The paper's parameter β is `trim` / K for K updates. As in the paper, the trimmed mean ignores
    sample weights.
    """

    name: ClassVar[str] = "TrimmedMean"
    trim: int

    def combine(self, stack: Array, coefficients: Array) -> Array:
        """The trimmed mean of each column of the stacked deltas."""
        assert len(stack) >= self.minimum, "the caller checks the minimum"
        kept = sort_rows(list(stack))[self.trim : len(stack) - self.trim]
        return normalize_zeros(mean(kept))
