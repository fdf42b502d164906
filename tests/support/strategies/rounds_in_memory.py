"""Aggregates a round in a few lines, on whole arrays in memory, while the real aggregator reads
updates in pieces.

This module computes inner products as sums of elementwise products; the aggregator uses BLAS.
"""

from collections.abc import Mapping, Sequence

import numpy as np

from fedtrain.strategies import STRATEGIES, Array, Strategy, UpdateStats, create_strategy
from fedtrain.strategies.mean import weighted_mean

SETTINGS: Mapping[str, tuple[Mapping[str, object], ...]] = {
    "TrimmedMean": ({"trim": 1}, {"trim": 2}),
    "Krum": ({"byzantine": 1},),
    "MultiKrum": ({"byzantine": 1}, {"byzantine": 2, "selected": 3}),
    "Bulyan": ({"byzantine": 1}, {"byzantine": 2}),
    "CenteredClipping": ({"radius": 1e6}, {"radius": 0.5, "iterations": 3}),
}
"""The parameters with which tests try a strategy, if not with its defaults."""

DOCUMENTS: tuple[Mapping[str, object], ...] = tuple(
    {"name": name, **parameters} for name in STRATEGIES for parameters in SETTINGS.get(name, ({},))
)
"""Every strategy, some of them with several settings."""


def label(document: Mapping[str, object]) -> str:
    return "-".join(str(value) for value in document.values())


def initial(rule: Strategy, size: int) -> dict[str, Array]:
    """The initial values of a strategy's slots, the tensors that the aggregator keeps between
    rounds.
    """
    return {name: np.full(size, value, np.float32) for name, value in rule.slots.items()}


def facts_of(
    rule: Strategy,
    deltas: Array,
    samples: Sequence[float] | None = None,
    slots: Mapping[str, Array] | None = None,
    lengths: Sequence[float] | None = None,
) -> UpdateStats:
    """The `UpdateStats` about a round's updates, which the aggregator measures.

    samples, lengths: equal for all participants by default. slots: the tensors that the strategy
    keeps between rounds; by default, their initial values.
    """
    weights = np.ones(len(deltas)) if samples is None else np.array(samples, np.float64)
    rows = deltas.astype(np.float64)
    if rule.center is not None:
        slots = initial(rule, deltas.shape[1]) if slots is None else slots
        rows = np.vstack([rows, slots[rule.center]])
    products = np.array([[np.sum(a * b) for b in rows] for a in rows])
    return UpdateStats(
        weights=weights / weights.sum(),
        products=products,
        lengths=np.ones(len(deltas)) if lengths is None else np.array(lengths, np.float64),
        population=len(deltas),
    )


def reduced(
    rule: Strategy,
    deltas: Array,
    samples: Sequence[float] | None = None,
    slots: Mapping[str, Array] | None = None,
) -> Array:
    """Combine the participants' deltas into one delta, as the aggregator does. The arguments of
    `reduced` are those of `facts_of`.
    """
    coefficients = rule.coefficients(facts_of(rule, deltas, samples, slots))
    if rule.coordinatewise:
        return rule.combine(deltas.copy(), coefficients)
    rows = list(deltas)
    if rule.center is not None:
        rows.append((initial(rule, deltas.shape[1]) if slots is None else slots)[rule.center])
    return weighted_mean(rows, coefficients.astype(np.float32))


def reduce_by(document: Mapping[str, object], deltas: Array, **more: object) -> Array:
    return reduced(create_strategy(document), deltas, **more)  # type: ignore[arg-type]


def updates(seed: int, participants: int, size: int = 33, scale: float = 1.0) -> Array:
    """Random deltas around a common direction, (participants, size) fp32."""
    rng = np.random.default_rng(seed)
    deltas = rng.normal(size=size) + rng.normal(size=(participants, size))
    return (scale * deltas).astype(np.float32)
