"""The interface of a strategy, which combines deltas and computes the next global model.

Every method of a strategy is a pure function of arrays. A linear strategy only returns the
coefficients with which the aggregator sums the deltas. A coordinatewise strategy, such as Median,
combines the stacked deltas itself, piece by piece. Every strategy may ask for measurements of all
deltas (`needs`), which the aggregator makes before it combines the deltas.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from fedtrain import contract
from fedtrain.files.layout import Array
from fedtrain.strategies.mean import weighted_mean


class Needs(enum.Flag):
    """The measurements that a strategy needs before the aggregator combines the updates."""

    NOTHING = 0
    PRODUCTS = enum.auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateStats:
    """Measurements of the accepted updates' parameters after clipping: fp64, in participant order.

    Attributes:
        weights: The updates' weights n_k / n, (K,), which sum to 1.
        products: Their inner products, (K, K), plus a last row and column for a `center` slot.
        lengths: Each η ‖a‖₁ (see `effective_steps`), (K,), if the strategy `counts_steps`.
        population: The number of participants in the training.
    """

    weights: Array
    products: Array | None = None
    lengths: Array | None = None
    population: int = 0


def uniform_weights(stats: UpdateStats) -> Array:
    """Equal coefficients, 1 / K each, for rules that ignore sample counts."""
    return np.full(len(stats.weights), 1 / len(stats.weights))


class Strategy:
    """The base class of strategies. It behaves like FedAvg, and subclasses override what differs.

    A subclass sets `name`, and declares its parameters as dataclass fields. Their defaults and
    bounds, and the strategy's traits, come from its entry in `contract.STRATEGIES`.

    Attributes:
        needs: the measurements that `UpdateStats` must hold.
        coordinatewise: whether `combine` replaces the weighted sum of the updates.
        center: the slot, if any, that is measured and summed like an additional last update.
        counts_steps: whether each receipt must give the participant's steps and learning rate.
    """

    __slots__ = ()

    name: ClassVar[str]
    needs: ClassVar[Needs] = Needs.NOTHING
    coordinatewise: ClassVar[bool] = False
    center: ClassVar[str | None] = None
    counts_steps: ClassVar[bool] = False

    def __init_subclass__(cls) -> None:
        if hasattr(cls, "name"):
            info = contract.STRATEGIES[cls.name]
            cls.needs = Needs.PRODUCTS if info.pairwise else Needs.NOTHING
            cls.coordinatewise, cls.counts_steps = info.coordinatewise, info.counts_steps

    @property
    def minimum(self) -> int:
        """The fewest accepted updates for which the strategy is defined."""
        return contract.STRATEGIES[self.name].min_updates(lambda name: getattr(self, name))

    @property
    def slots(self) -> Mapping[str, float]:
        """Name → first value of each slot, a state such as momentum that the aggregator keeps.

        A slot has one tensor for each parameter of the model.
        """
        return dict.fromkeys(contract.STRATEGIES[self.name].slots, 0.0)

    def coefficients(self, stats: UpdateStats) -> Array:
        """The coefficients c_k of delta = sum_k c_k d_k: fp64 (K,), or (K+1,) with `center`.

        The coefficient of an update that is not selected is 0.
        """
        return stats.weights

    def slot_sums(self, stats: UpdateStats) -> Mapping[str, Array]:
        """Coefficients, fp64 (K+1,), for slots that are sums: slot ← sum_k c_k d_k + c_K slot.

        The aggregator updates these slots before `step`, which gets the new values.
        """
        return {}

    def combine(self, stack: Array, coefficients: Array) -> Array:
        """The combined delta of one piece, fp32 (K, n) → (n,), if the strategy is coordinatewise.

        A piece belongs to a parameter or to a floating buffer. `combine` may reorder the stack.
        `combine` ignores rows with coefficient 0, whatever the rows hold.
        """
        return weighted_mean(stack, coefficients.astype(np.float32))

    def buffer_weights(self, stats: UpdateStats, coefficients: Array) -> Array:
        """Floating buffers' weights, fp64 (K,) with sum 1; unused by coordinatewise strategies."""
        return stats.weights

    def step(self, base: Array, delta: Array, slots: Mapping[str, Array]) -> Array:
        """Compute a piece of the next global model, w ← w + d; server optimizers override `step`.

        All arguments are flat fp32 arrays of one piece. The slots' arrays are updated in place;
        `step` may overwrite `base` and `delta`.
        """
        return np.add(base, delta, out=delta)
