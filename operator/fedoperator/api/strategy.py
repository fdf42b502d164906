"""spec.strategy: how the accepted updates become the next global model.

`fedtrain.strategies` implements each strategy in a file of its own. This module defines the fields
of the strategies, and a test compares the fields with `fedtrain.strategies`.

The parameters of all strategies are in one flat object. A CRD allows a oneOf only for validation: a
oneOf has no defaults, and the API server reports the errors of each branch.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Literal, get_args

from pydantic import Field
from pydantic.alias_generators import to_camel

from fedoperator.api.base import Model, Rule

StrategyName = Literal[
    "FedAvg",
    "FedProx",
    "SCAFFOLD",
    "FedNova",
    "FedAvgM",
    "FedAdam",
    "FedYogi",
    "FedAdagrad",
    "DiLoCo",
    "Median",
    "TrimmedMean",
    "Krum",
    "MultiKrum",
    "Bulyan",
    "GeometricMedian",
    "CenteredClipping",
]
NAMES: tuple[StrategyName, ...] = get_args(StrategyName)

_ADAPTIVE = {"learning_rate": 0.01, "beta1": 0.9, "beta2": 0.99, "tau": 0.001}
DEFAULTS: Mapping[StrategyName, Mapping[str, float | int | None]] = {
    "FedAvg": {},
    "FedProx": {"mu": 0.01},
    "SCAFFOLD": {"learning_rate": 1.0},
    "FedNova": {"mu": 0.0},
    "FedAvgM": {"learning_rate": 1.0, "momentum": 0.9},
    "FedAdam": _ADAPTIVE,
    "FedYogi": _ADAPTIVE,
    "FedAdagrad": {"learning_rate": 0.01, "beta1": 0.0, "tau": 0.001},
    "DiLoCo": {"learning_rate": 0.7, "momentum": 0.9},
    "Median": {},
    "TrimmedMean": {"trim": 1},
    "Krum": {"byzantine": 1},
    "MultiKrum": {"byzantine": 1, "selected": None},
    "Bulyan": {"byzantine": 1},
    "GeometricMedian": {"iterations": 100, "epsilon": 1e-6},
    "CenteredClipping": {"radius": 10.0, "iterations": 1},
}
"""The parameters of each strategy with their defaults."""

MINIMUMS: Mapping[StrategyName, tuple[int, str, int]] = {
    "Krum": (2, "byzantine", 3),
    "MultiKrum": (2, "byzantine", 3),
    "Bulyan": (4, "byzantine", 3),
    "TrimmedMean": (2, "trim", 1),
}
"""Strategy → (a, parameter, b): the strategy needs at least a · parameter + b updates in a
round."""

COORDINATEWISE: tuple[StrategyName, ...] = ("Median", "TrimmedMean", "Bulyan")
"""Strategies that sort the values of each coordinate; all other strategies form weighted sums."""

COUNTING: tuple[StrategyName, ...] = ("SCAFFOLD", "FedNova")
"""Strategies that scale an update by the number of its participant's steps."""

LOWER_BOUNDS: Mapping[str, float] = {"tau": 1e-12, "epsilon": 1e-30, "radius": 1e-30}
"""Lower bounds of parameters for which "more than 0" is not enough. The lower bounds of parameters
are CEL rules, because the API server reads a schema's bound without a decimal point as a whole
number."""

PARAMETERS = tuple(sorted({name for given in DEFAULTS.values() for name in given}))

Fraction = Annotated[float, Field(ge=0, lt=1, allow_inf_nan=False)]


def format_parameters(name: StrategyName) -> str:
    """The names of a strategy's parameters in one line, as a user writes them."""
    return ", ".join(map(to_camel, DEFAULTS[name])) or "none"


def _applicability_rule(parameter: str) -> Rule:
    """A validation rule: the user may set the parameter only for a strategy that has this
    parameter."""
    field = to_camel(parameter)
    owners = [name for name in NAMES if parameter in DEFAULTS[name]]
    texts = ", ".join(f"'{name}': '{format_parameters(name)}'" for name in NAMES)
    return Rule(
        field=field,
        cel=f"!has(self.{field}) || self.name in {owners}",
        check=lambda strategy: getattr(strategy, parameter) is None or strategy.name in owners,
        message="is not a parameter of {0}; its parameters: {1}",
        values=(
            ("self.name", lambda strategy: strategy.name),
            (f"{{{texts}}}[self.name]", lambda strategy: format_parameters(strategy.name)),
        ),
    )


def _lower_bound_rule(field: str) -> Rule:
    least = LOWER_BOUNDS[field]
    return Rule(
        field=field,
        cel=f"!has(self.{field}) || self.{field} >= {least}",
        check=lambda strategy: (getattr(strategy, field) or least) >= least,
        message=f"{{0}} is too small; use {least} or more",
        values=((f"self.{field}", lambda strategy: getattr(strategy, field)),),
    )


_NORM_BOUND_RULE = Rule(
    field="normBound",
    cel=f"!has(self.normBound) || !(self.name in {list(COUNTING)})",
    check=lambda strategy: strategy.norm_bound is None or strategy.name not in COUNTING,
    message=(
        "{0} scales bounded updates by what their participants report, so the bound has no "
        "effect; remove it, or use another strategy"
    ),
    values=(("self.name", lambda strategy: strategy.name),),
)


class StrategySpec(Model):
    """How the accepted updates become the next global model. Each strategy has its own parameters;
    normBound works with all strategies except SCAFFOLD and FedNova."""

    rules = (
        *map(_applicability_rule, PARAMETERS),
        *map(_lower_bound_rule, LOWER_BOUNDS),
        _NORM_BOUND_RULE,
    )

    name: StrategyName = "FedAvg"
    """Name of the strategy. FedAvg: the weighted mean of the updates (McMahan and others 2017).
    FedProx: the weighted mean, with participants held near the global model (Li and others 2020).
    SCAFFOLD: control variates correct the participants' steps (Karimireddy and others 2020).
    FedNova: the aggregator normalises updates by the number of the participants' steps (Wang and
    others 2020).
    FedAvgM, FedAdam, FedYogi, FedAdagrad: the aggregator applies the mean update with an optimizer
    (Hsu and others 2019, Reddi and others 2021). DiLoCo: the aggregator applies the mean update
    with Nesterov momentum (Douillard and others 2023). Median, TrimmedMean (Yin and others 2018),
    Krum, MultiKrum (Blanchard and others 2017) and Bulyan (El Mhamdi and others 2018) resist
    malicious participants. GeometricMedian (Pillutla and others 2022) and CenteredClipping
    (Karimireddy and others 2021) also resist malicious participants."""

    norm_bound: Annotated[float, Field(gt=0, le=1e15, allow_inf_nan=False)] | None = None
    """Largest L2 norm of an update; the aggregator scales a larger update down to this norm.
    normBound works with every strategy except SCAFFOLD and FedNova."""

    mu: Annotated[float, Field(ge=0, le=1e6, allow_inf_nan=False)] | None = None
    """FedProx, FedNova: weight of the proximal term in the participant's loss. Default: mu is 0.01
    for FedProx, and 0.0 for FedNova."""

    learning_rate: Annotated[float, Field(gt=0, le=1e6, allow_inf_nan=False)] | None = None
    """FedAvgM, FedAdam, FedYogi, FedAdagrad, DiLoCo, SCAFFOLD: learning rate with which the
    aggregator changes the global model. Default: a learning rate of 1.0 for FedAvgM and SCAFFOLD,
    0.7 for DiLoCo, 0.01 for FedAdam, FedYogi and FedAdagrad."""

    momentum: Fraction | None = None
    """FedAvgM, DiLoCo: momentum with which the aggregator changes the global model. Default:
    0.9."""

    beta1: Fraction | None = None
    """FedAdam, FedYogi, FedAdagrad: decay of the first moment. Default: beta1 is 0.0 for
    FedAdagrad, and 0.9 for FedAdam and FedYogi."""

    beta2: Fraction | None = None
    """FedAdam, FedYogi: decay of the second moment. Default: 0.99."""

    tau: Annotated[float, Field(gt=0, le=1e6, allow_inf_nan=False)] | None = None
    """FedAdam, FedYogi, FedAdagrad: degree of adaptivity, added to the root of the second moment.
    Default: 0.001."""

    trim: Annotated[int, Field(ge=0, le=499)] | None = None
    """TrimmedMean: for each coordinate, the number of largest values and of smallest values that
    the aggregator removes. quorum.minimum must be 2·trim + 1 or more. Default: 1."""

    byzantine: Annotated[int, Field(ge=0, le=498)] | None = None
    """Krum, MultiKrum, Bulyan: number of participants that may be malicious. quorum.minimum must be
    2·byzantine + 3 or more, for Bulyan 4·byzantine + 3. Default: 1."""

    selected: Annotated[int, Field(ge=1, le=1000)] | None = None
    """MultiKrum: number of updates that the aggregator averages. Default: MultiKrum averages all
    accepted updates except `byzantine` of them."""

    iterations: Annotated[int, Field(ge=1, le=10000)] | None = None
    """GeometricMedian, CenteredClipping: number of steps that improve the estimated center of the
    updates. Default: 100 steps for GeometricMedian, 1 step for CenteredClipping."""

    epsilon: Annotated[float, Field(gt=0, le=1, allow_inf_nan=False)] | None = None
    """GeometricMedian: lower limit for an update's distance from the center, by which the update's
    weight is divided. Default: 1e-06."""

    radius: Annotated[float, Field(gt=0, le=1e15, allow_inf_nan=False)] | None = None
    """CenteredClipping: distance from the center at which the aggregator clips an update. Default:
    10.0."""

    def parameter(self, name: str) -> float | int | None:
        """The value of one of this strategy's parameters, or its default."""
        given: float | int | None = getattr(self, name)
        return DEFAULTS[self.name][name] if given is None else given

    @property
    def minimum(self) -> int:
        """The smallest number of updates from which the strategy can make a global model."""
        if self.name not in MINIMUMS:
            return 1
        factor, parameter, more = MINIMUMS[self.name]
        return factor * int(self.parameter(parameter) or 0) + more

    @property
    def to_task(self) -> dict[str, Any]:
        """The strategy's settings as `fedtrain.strategies` reads them: the name, and every
        parameter with a value."""
        values = {to_camel(name): self.parameter(name) for name in DEFAULTS[self.name]}
        return {"name": self.name, **{k: value for k, value in values.items() if value is not None}}
