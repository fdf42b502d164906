"""Robust mean: El Mhamdi, Guerraoui and Rouault define Bulyan in "The hidden vulnerability of
distributed learning in Byzantium", ICML 2018 (arXiv:1802.07927), section 4.
"""

from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.strategies.base import Strategy, UpdateStats
from fedtrain.strategies.distances import squared_distances
from fedtrain.strategies.krum import krum_scores
from fedtrain.strategies.sorting import mean, median_of_sorted, normalize_zeros, sort_rows


@dataclass(frozen=True, slots=True, kw_only=True)
class Bulyan(Strategy):
    """Krum chooses a set S of θ = n - 2f updates, one after another. For each coordinate j, d_j is
    the mean of the β = θ - 2f values in S that are closest to the median of S.

    f is `byzantine`, the number of Byzantine participants to tolerate, and Bulyan needs n ≥ 4f + 3
    updates. It ignores sample weights. Equal Krum scores go to the first participant, and of two
    values equally far from the median the smaller is taken.

    For the last choices, fewer updates are left than Krum's definition requires. The score is then
    the distance to the closest neighbor, so the two closest updates always tie.
    """

    name: ClassVar[str] = "Bulyan"
    byzantine: int

    def coefficients(self, stats: UpdateStats) -> Array:
        """The coefficients: 1 / θ for each update that Krum chooses, 0 for all other updates."""
        assert stats.products is not None
        assert len(stats.weights) >= self.minimum, "the caller checks the minimum"
        squared = squared_distances(stats.products)
        left = np.arange(len(squared))
        theta = len(left) - 2 * self.byzantine
        coefficients = np.zeros(len(left))
        for _ in range(theta):
            scores = krum_scores(squared[np.ix_(left, left)], self.byzantine)
            chosen = int(np.argmin(scores))
            coefficients[left[chosen]] = 1 / theta
            left = np.delete(left, chosen)
        return coefficients

    def combine(self, stack: Array, coefficients: Array) -> Array:
        """For each coordinate, the mean of the chosen updates' values closest to the median."""
        rows = sort_rows([row for row, c in zip(stack, coefficients, strict=True) if c])
        return normalize_zeros(
            _mean_around(rows, median_of_sorted(rows), len(rows) - 2 * self.byzantine)
        )


def _mean_around(rows: list[Array], center: Array, count: int) -> Array:
    """For each column of sorted rows, the mean of the `count` values closest to `center`.

    The values that are closest to the center form a window of neighbours in the sorted column.
    `_mean_around` moves the window of averaged values up while the added value is closer to the
    center than the dropped value. Once an added value is not closer to the center than the dropped
    value, no later window is better.
    """
    result = mean(rows[:count])
    for start in range(1, len(rows) - count + 1):
        comes, goes = rows[start + count - 1], rows[start - 1]
        closer = comes - center < center - goes
        np.copyto(result, mean(rows[start : start + count]), where=closer)
    return result
