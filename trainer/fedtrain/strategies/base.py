"""The interface of a strategy, which combines deltas and computes the next global model.

Every method of a strategy is a pure function of arrays. A linear strategy only returns the
coefficients with which the aggregator sums the deltas. A coordinatewise strategy, such as Median,
combines the stacked deltas itself, piece by piece. Every strategy may ask for measurements of all
deltas (`pairwise`), which the aggregator makes before it combines the deltas.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from fedtrain import contract
from fedtrain.files.layout import Array
from fedtrain.strategies.mean import weighted_mean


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


class Strategy:
    """The base class of aggregation strategies, which behaves like FedAvg.

    To write your own, override `step`, `coefficients` or `combine`. The constructor gets
    `spec.strategy.parameters` as keyword arguments.

    Attributes:
        round: The number of the round, from 1. It is set on your strategy after `__init__`.
        coordinatewise: Whether `combine` replaces the weighted sum of the updates.
        pairwise: Whether `coefficients` needs the updates' inner products, `stats.products`.
    """

    round: int
    coordinatewise: bool = False
    pairwise: bool = False

    # Only built-in strategies have these. `center` is the slot, if any, that is measured and summed
    # like an additional last update. With `counts_steps`, receipts must give steps and rates.
    name: ClassVar[str]
    center: ClassVar[str | None] = None
    counts_steps: ClassVar[bool] = False
    _info: ClassVar[contract.StrategyInfo] = contract.StrategyInfo()

    def __init_subclass__(cls) -> None:
        """Give a built-in strategy its traits from `contract.STRATEGIES`. A user's class gets none,
        even if it has the same name."""
        if cls.__module__.startswith(f"{__package__}.") and hasattr(cls, "name"):
            cls._info = info = contract.strategy_info(cls.name)
            cls.coordinatewise, cls.pairwise = info.coordinatewise, info.pairwise
            cls.counts_steps = info.counts_steps

    @property
    def minimum(self) -> int:
        """The fewest accepted updates for which the strategy is defined."""
        return self._info.min_updates(lambda name: getattr(self, name))

    @property
    def slots(self) -> Mapping[str, float]:
        """Name → first value of each slot, a state such as momentum that the aggregator keeps.

        A slot has one tensor for each parameter of the model.
        """
        return dict.fromkeys(self._info.slots, 0.0)

    def coefficients(self, stats: UpdateStats) -> Array:
        """The coefficients c_k of delta = sum_k c_k d_k: fp64 (K,), by default `stats.weights`.

        The coefficient of an update that is not selected is 0. A built-in strategy with a `center`
        returns one more.
        """
        return stats.weights

    def slot_sums(self, stats: UpdateStats) -> Mapping[str, Array]:
        """Coefficients, fp64 (K+1,), for slots that are sums: slot ← sum_k c_k d_k + c_K slot.

        The aggregator updates these slots before `step`. Only built-in strategies may have them.
        """
        return {}

    def combine(self, stack: Array, coefficients: Array) -> Array:
        """The combined delta of one piece, fp32 (K, n) → (n,), if the strategy is coordinatewise.

        The aggregator calls this only if `coordinatewise` is true. Otherwise, as for FedAvg,
        it computes the weighted sum itself, in `fedtrain.aggregation.reduce.sums`.

        A piece belongs to a parameter or to a floating buffer. `combine` may reorder the stack.
        The stack has a row for every accepted update, even if its coefficient is 0.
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
