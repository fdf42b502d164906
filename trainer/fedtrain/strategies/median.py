"""Coordinatewise median: Yin, Chen, Ramchandran and Bartlett define the coordinatewise median in
"Byzantine-robust distributed learning: towards optimal statistical rates", ICML 2018
(arXiv:1803.01498), Definition 1.
"""

from dataclasses import dataclass
from typing import ClassVar

from fedtrain.files.layout import Array
from fedtrain.strategies.base import Strategy
from fedtrain.strategies.sorting import median_of_sorted, normalize_zeros, sort_rows


@dataclass(frozen=True, slots=True, kw_only=True)
class Median(Strategy):
    """For each coordinate j, d_j is the median of the participants' values d_kj; for an even number
    of updates, the mean of the two middle values.

    The median ignores sample weights: a participant that lies about its update can lie about its
    weight too.
    """

    name: ClassVar[str] = "Median"

    def combine(self, stack: Array, coefficients: Array) -> Array:
        """The median of each column of the stacked deltas."""
        return normalize_zeros(median_of_sorted(sort_rows(list(stack))))
