"""The table of aggregation strategies, with their parameters, bounds and traits.

The API's schema and rules, the aggregator and the participants all read this table. Each strategy
is implemented in a module of `fedtrain.strategies`.
"""

import bisect
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

BALANCED = "Balanced"
"""The default weights of a recipe that counts epochs. A manifest cannot name them."""
ROOTS = "Roots"
"""Those of a classifier or tagger that counts steps: the samples' square roots, in hundredths."""
_ENOUGH_RECORDS = 32
"""With fewer, a participant hardly fills a round's steps, so its update is mostly noise."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """The type of a strategy's parameter, and the values that it may have."""

    kind: type[int] | type[float]
    gt: float | None = None
    ge: float | None = None
    lt: float | None = None
    le: float | None = None


PARAMETER_BOUNDS = {
    "mu": Bounds(float, ge=0, le=1e6),
    "learning_rate": Bounds(float, gt=0, le=1e6),
    "momentum": Bounds(float, ge=0, lt=1),
    "beta1": Bounds(float, ge=0, lt=1),
    "beta2": Bounds(float, ge=0, lt=1),
    "tau": Bounds(float, gt=0, ge=1e-12, le=1e6),
    "trim": Bounds(int, ge=0, le=499),
    "byzantine": Bounds(int, ge=0, le=498),
    "selected": Bounds(int, ge=1, le=1000),
    "iterations": Bounds(int, ge=1, le=10000),
    "epsilon": Bounds(float, gt=0, ge=1e-30, le=1),
    "radius": Bounds(float, gt=0, ge=1e-30, le=1e15),
}


@dataclass(frozen=True, slots=True)
class StrategyInfo:
    """The parameters and traits of one strategy.

    Attributes:
        defaults: its parameters, with their default values.
        slots: the parts of the server's state; each has one tensor per parameter of the model.
        minimum: (a, parameter, b) if a round needs at least a · parameter + b updates.
        averages: it publishes the plain weighted mean, without a server step.
        coordinatewise: it sorts the values of each coordinate instead of forming a weighted sum.
        pairwise: it needs the inner products between all updates.
        keeps_weights: it weights the updates, although it is pairwise.
        normalizes: it divides each update by the length of its participant's steps.
        control_variates: each participant corrects its gradients with a variate that it stores.
    """

    defaults: Mapping[str, float | None] = field(default_factory=dict)
    slots: tuple[str, ...] = ()
    minimum: tuple[int, str, int] | None = None
    averages: bool = False
    coordinatewise: bool = False
    pairwise: bool = False
    keeps_weights: bool = False
    normalizes: bool = False
    control_variates: bool = False

    @property
    def uses_weights(self) -> bool:
        """Whether spec.weight affects the model. Most robust strategies ignore it."""
        return self.keeps_weights or not (self.coordinatewise or self.pairwise)

    @property
    def counts_steps(self) -> bool:
        """Whether each receipt must give the participant's steps and learning rate."""
        return self.normalizes or self.control_variates

    @property
    def changes_steps(self) -> bool:
        """Whether a participant's steps depend on the round's global model, or are counted."""
        return "mu" in self.defaults or self.counts_steps

    @property
    def needs_only_mean(self) -> bool:
        """Whether the mean of the updates is enough, so that secure aggregation is possible."""
        return not (self.coordinatewise or self.pairwise or self.counts_steps)

    def min_updates(self, value_of: Callable[[str], float | None]) -> int:
        """The fewest updates that a round needs, given a lookup of the parameters' values."""
        if self.minimum is None:
            return 1
        factor, parameter, more = self.minimum
        return factor * int(value_of(parameter) or 0) + more


_ADAM = {"learning_rate": 0.01, "beta1": 0.9, "beta2": 0.99, "tau": 0.001}
_KRUM = (2, "byzantine", 3)

STRATEGIES: Mapping[str, StrategyInfo] = {
    "FedAvg": StrategyInfo(averages=True),
    "FedProx": StrategyInfo({"mu": 0.01}, averages=True),
    "SCAFFOLD": StrategyInfo({"learning_rate": 1.0}, slots=("control",), control_variates=True),
    "FedNova": StrategyInfo({"mu": 0.0}, normalizes=True),
    "FedAvgM": StrategyInfo({"learning_rate": 1.0, "momentum": 0.9}, slots=("momentum",)),
    "FedAdam": StrategyInfo(_ADAM, slots=("m", "v")),
    "FedYogi": StrategyInfo(_ADAM, slots=("m", "v")),
    "FedAdagrad": StrategyInfo({"learning_rate": 0.01, "beta1": 0.0, "tau": 0.001}, ("m", "v")),
    "DiLoCo": StrategyInfo({"learning_rate": 0.7, "momentum": 0.9}, slots=("momentum",)),
    "Median": StrategyInfo(coordinatewise=True),
    "TrimmedMean": StrategyInfo({"trim": 1}, minimum=(2, "trim", 1), coordinatewise=True),
    "Krum": StrategyInfo({"byzantine": 1}, minimum=_KRUM, pairwise=True),
    "MultiKrum": StrategyInfo({"byzantine": 1, "selected": None}, minimum=_KRUM, pairwise=True),
    "Bulyan": StrategyInfo(
        {"byzantine": 1}, minimum=(4, "byzantine", 3), coordinatewise=True, pairwise=True
    ),
    "GeometricMedian": StrategyInfo(
        {"iterations": 100, "epsilon": 1e-6}, pairwise=True, keeps_weights=True
    ),
    "CenteredClipping": StrategyInfo({"radius": 10.0, "iterations": 1}, ("center",), pairwise=True),
}

CUSTOM_STRATEGY = "Custom"
"""The name of a user's own strategy. Only the aggregator sees its class, and so its traits."""


def strategy_info(name: str) -> StrategyInfo:
    """The table's entry for a strategy; Custom or one of a newer version has none of the traits."""
    return STRATEGIES.get(name, StrategyInfo())


def compute_weights(samples: Sequence[int], by: str, maximum: int | None) -> list[int]:
    """The weights of a round's updates before normalization. `by` may be `BALANCED` or `ROOTS`."""
    if by == ROOTS:
        return [math.isqrt(10_000 * count) for count in samples]
    if by == BALANCED:
        by, maximum = "Samples", _choose_cap(samples)
    return [compute_weight(count, by, maximum) for count in samples]


def _choose_cap(records: Sequence[int]) -> int:
    """The lowest cap, from `_ENOUGH_RECORDS` on, that costs nobody over 3/K of its share n_k/n.

    With epochs, a participant's size already counts in its number of steps, so weights should be
    equal. But among K participants, many tiny ones would then dilute the one that has most of the
    records. So the cap always holds for up to four, and fades with more.
    """
    largest, total, count = max(records, default=0), sum(records), len(records)

    def leaves_enough(cap: int) -> bool:
        capped = sum(min(own, cap) for own in records)
        return cap * total * count >= (count - 3) * largest * capped

    return bisect.bisect_left(range(largest), True, lo=_ENOUGH_RECORDS, key=leaves_enough)


def compute_weight(samples: int, by: str, maximum: int | None) -> int:
    """A participant's weight before normalization: its samples or tokens, at most `maximum`.

    `by` is "Samples", "Tokens", or "Uniform" for a weight of 1; anything else raises ValueError.
    """
    if by == "Uniform":
        return 1
    if by not in ("Samples", "Tokens"):
        raise ValueError(f"weight.by: {by!r} is not Samples, Tokens or Uniform")
    return samples if maximum is None else min(samples, maximum)
