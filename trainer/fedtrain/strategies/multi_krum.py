"""Closest updates: Blanchard, El Mhamdi, Guerraoui and Stainer define Multi-Krum in "Machine
learning with adversaries: byzantine tolerant gradient descent", NeurIPS 2017 (arXiv:1703.02757),
section 5.
"""

from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.strategies.base import UpdateStats
from fedtrain.strategies.krum import Krum


@dataclass(frozen=True, slots=True, kw_only=True)
class MultiKrum(Krum):
    """The combined delta d is the mean of the m deltas with the smallest Krum scores; m is
    `selected`.

    n is the number of accepted updates, which varies from round to round. The number m of selected
    updates is n - f by default, and never more. If Krum scores are equal, Multi-Krum selects the
    first participants' updates. Multi-Krum ignores sample weights.
    """

    name: ClassVar[str] = "MultiKrum"
    selected: int | None

    def coefficients(self, stats: UpdateStats) -> Array:
        """The coefficients: 1 / m for each selected update, 0 for all other updates."""
        scores = self.scores(stats)
        most = len(scores) - self.byzantine
        m = most if self.selected is None else min(self.selected, most)
        coefficients = np.zeros(len(scores))
        coefficients[np.argsort(scores, kind="stable")[:m]] = 1 / m
        return coefficients
