"""Closest update: Blanchard, El Mhamdi, Guerraoui and Stainer define Krum in "Machine learning with
adversaries: byzantine tolerant gradient descent", NeurIPS 2017 (arXiv:1703.02757), section 4.
"""

from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.strategies.base import Strategy, UpdateStats
from fedtrain.strategies.distances import squared_distances


@dataclass(frozen=True, slots=True, kw_only=True)
class Krum(Strategy):
    """Krum selects the delta d = d_i with the smallest score s(i), which is the sum of ||d_i -
    d_j||² over the n - f - 2 closest deltas d_j.

    f is `byzantine`, the number of Byzantine participants that the rule tolerates; the paper
    requires 2f + 2 < n. If scores are equal, Krum selects the first participant's update (in the
    paper, the smallest identifier's). Krum ignores sample weights.
    """

    name: ClassVar[str] = "Krum"
    byzantine: int

    def scores(self, stats: UpdateStats) -> Array:
        """The score of each update, as (K,); the closer its neighbours, the smaller the score."""
        assert stats.products is not None
        assert len(stats.weights) >= self.minimum, "the caller checks the minimum"
        return krum_scores(squared_distances(stats.products), self.byzantine)

    def coefficients(self, stats: UpdateStats) -> Array:
        """The coefficients: 1 for the selected update, 0 for all other updates."""
        scores = self.scores(stats)
        coefficients = np.zeros(len(scores))
        coefficients[np.argmin(scores)] = 1.0
        return coefficients

    def buffer_weights(self, stats: UpdateStats, coefficients: Array) -> Array:
        """Floating buffers come from the selected updates, with the parameters' coefficients."""
        return coefficients


def krum_scores(squared: Array, byzantine: int) -> Array:
    """Each update's score s(i): the sum over its n - f - 2 closest neighbours, at least over one.

    Each score's sum starts with the smallest distance, so that equal distances give equal scores.
    At least one neighbour counts, because Bulyan makes its last choices among fewer updates than
    Krum's formula needs.
    """
    # Leave out the smallest distance, the zero distance of an update to itself.
    others = np.sort(squared, axis=1)[:, 1:]
    scores: Array = others[:, : max(len(squared) - byzantine - 2, 1)].sum(axis=1)
    return scores
