"""The epsilon of noisy training steps, and the noise that a privacy budget needs.

A step draws each patient with probability `rate`, clips the gradient of each patient to norm 1 and
adds Gaussian noise with the standard deviation `noise` to the sum. `epsilon` adds the Rényi
divergences of all steps at each whole order (Mironov, Talwar and Zhang 2019, "Rényi differential
privacy of the sampled Gaussian mechanism", section 3.3). Then `epsilon` converts the sum of
divergences as Canonne, Kamath and Steinke do (2020, "The discrete Gaussian for differential
privacy", proposition 12). Two data sets are neighbours if one has one more patient. That also moves
the number of patients by 1, so a count with Gaussian noise costs as much as one step with rate 1.

This module needs no packages, because `fedtrain plan` imports it, too.
"""

import bisect
import functools
import math
import operator
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from fedtrain.contract import format_epsilon as format_epsilon

ORDERS = (*range(2, 64), *range(64, 256, 8), *range(256, 1025, 64))
"""Orders of the Rényi divergences; `epsilon` uses the order that gives the lowest epsilon."""

CLIP = 1.0
"""Largest norm of one patient's gradient in a step; longer gradients are scaled down."""

MIN_SHARE = 0.9
"""A training starts only if the limit leaves this share of its epsilon. With less it would need so
much more noise than its spec suggests that the coordinator should decide."""

MIN_PATIENTS = 100
"""Fewest patients that local noise needs. A task knows only a noisy count, for which it has already
paid, so it accepts half as many."""

COUNT_NOISE = 5
"""The patient count gets this many times the noise with which it would spend the whole budget. So
it takes 1/25 of the budget's divergence, and the steps need about 2 % more noise."""

NOISE_LEVELS = range(200, 1_000_001)
"""The noise levels from which `calibrate_noise` chooses, in thousandths."""

Event = tuple[float, float, int]
"""(noise, rate, number of steps): some training steps with the same noise and the same rate."""


def epsilon(events: Iterable[Event], delta: float) -> float:
    """The epsilon that all `events` together spend at `delta`, for each patient."""
    return min(_search_orders(events, delta))


def calibrate_noise(
    epsilon: float, delta: float, rate: float, steps: int, spent: Sequence[Event] = ()
) -> float:
    """The least noise (a multiple of 0.001) that keeps `steps` steps, together with the events
    `spent`, within `epsilon` at `delta`.

    Raises ValueError if no noise in `NOISE_LEVELS` suffices.
    """

    def is_enough(thousandths: int) -> bool:
        events = [*spent, (thousandths / 1000, rate, steps)]
        return any(bound <= epsilon for bound in _search_orders(events, delta))

    # More noise gives a lower epsilon, so a binary search finds the least sufficient noise.
    index = bisect.bisect_left(NOISE_LEVELS, True, key=is_enough)
    if index == len(NOISE_LEVELS):
        message = f"epsilon {epsilon:g} at delta {delta:g} is too small for {steps} steps"
        raise ValueError(f"{message}; raise epsilon, or train fewer rounds or epochs")
    return NOISE_LEVELS[index] / 1000


def whole_budget_event(epsilon: float, delta: float) -> Event:
    """One step that spends a whole budget. It stands for a training whose steps are not known yet.

    Raises ValueError if the budget is too small for any noise.
    """
    try:
        return calibrate_noise(epsilon, delta, 1.0, 1), 1.0, 1
    except ValueError:
        message = f"epsilon {epsilon:g} at delta {delta:g} is too small for any noise"
        raise ValueError(f"{message}; raise epsilon") from None


def convert_budget(epsilon: float, delta: float, smaller: float) -> float:
    """The most that any steps within a budget spend at a `smaller` delta. The worst case is the
    lowest order that can prove the budget."""
    fitting = (order for order in ORDERS if operator.sub(*_shift(order, delta)) <= epsilon)
    lowest: int = next(fitting, ORDERS[-1])
    return epsilon + math.log(delta / smaller) / (lowest - 1)


def count_noise(epsilon: float, delta: float) -> float:
    """The standard deviation of the noise in the patient count of a training with this budget."""
    return COUNT_NOISE * whole_budget_event(epsilon, delta)[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class NoisePlan:
    """The noisy steps of a participant in each round of a training.

    noise: standard deviation of the noise in the sum of the clipped gradients. rate: probability
    with which a step draws a patient. steps: number of noisy steps in each round. patients: the
    participant's noisy patient count. rounds: `spec.rounds`.
    """

    noise: float
    rate: float
    steps: int
    patients: int
    rounds: int

    @property
    def total_steps(self) -> int:
        return self.steps * add_retries(self.rounds)


def add_retries(rounds: int) -> int:
    """The rounds that the noise is made for: a tenth more, because attempts may be repeated."""
    return -(-rounds * 11 // 10)


def check_patients(patients: int, delta: float, *, is_noisy: bool = False) -> None:
    """Raises ValueError if local noise does not suit so many patients. Only whoever holds the data
    may learn the outcome for their exact number."""
    people = f"about {patients} people" if is_noisy else f"{patients} people"
    fewest = MIN_PATIENTS // 2 if is_noisy else MIN_PATIENTS
    if patients < fewest:
        raise ValueError(
            f"{people} are too few for a privacy budget; with local noise, a participant needs "
            f"{MIN_PATIENTS} or more to train on"
        )
    if delta * patients >= 1:
        raise ValueError(
            f"delta {delta:g} is too large for {people}; use a delta below "
            f"{1 / (10 * patients):.1g}"
        )


def cap_batch(batch: int, patients: int) -> int:
    """The mean number of patients in a step: `batch`, but at most half of their noisy count."""
    return min(batch, patients // 2)


def plan(
    budget: Mapping[str, Any],
    patients: int,
    batch: int,
    epochs: float,
    count: float | None = None,
    *,
    steps: int | None = None,
) -> NoisePlan:
    """Plan the noisy steps with which a participant stays within a training's privacy budget.

    budget: the training's {"epsilon", "delta", "rounds"}. patients: the noisy patient count; never
    the exact one, which the result and the errors would reveal. batch: see `cap_batch`. epochs: how
    often a round draws each patient, in the mean. count: the noise in `patients`, by default
    `count_noise`. steps: the steps of a round, in place of `epochs`. Raises ValueError with a
    message that names the number to change.
    """
    rounds, patients = operator.index(budget["rounds"]), operator.index(patients)
    limit, delta = float(budget["epsilon"]), float(budget["delta"])
    check_patients(patients, delta, is_noisy=True)
    if batch < 1:
        raise ValueError(f"batch={batch} must be 1 or more")
    if not 0 < epochs < math.inf:
        raise ValueError(f"epochs={epochs} must be a positive number")
    batch = cap_batch(batch, patients)
    rate, steps = batch / patients, steps or math.ceil(epochs * patients / batch)
    planned = NoisePlan(noise=0, rate=rate, steps=steps, patients=patients, rounds=rounds)
    counted = (count or count_noise(limit, delta), 1.0, 1)
    return replace(
        planned, noise=calibrate_noise(limit, delta, rate, planned.total_steps, [counted])
    )


def _shift(order: int, delta: float) -> tuple[float, float]:
    """What to add to a divergence, and what to subtract, to get an epsilon."""
    return math.log1p(-1 / order), (math.log(delta) + math.log(order)) / (order - 1)


def _search_orders(events: Iterable[Event], delta: float) -> Iterator[float]:
    """The epsilon that each order proves, up to the order beyond which none can prove a lower one.

    A divergence never falls as the order rises. The high orders take nearly all of the time, and
    only very small epsilons need them.
    """
    steps: Counter[tuple[float, float]] = Counter()
    for noise, rate, count in events:
        steps[noise, rate] += count
    if not steps.total():
        yield 0.0
        return
    shifts = [_shift(order, delta) for order in ORDERS]
    lowest_shift, best = min(plus - minus for plus, minus in shifts), math.inf
    for order, (plus, minus) in zip(ORDERS, shifts, strict=True):
        divergence = math.fsum(count * _divergence(*step, order) for step, count in steps.items())
        if divergence + lowest_shift > best:
            return
        best = min(best, divergence + plus - minus)
        yield max(0.0, best)


@functools.lru_cache(maxsize=1 << 15)
def _divergence(noise: float, rate: float, order: int) -> float:
    """Rényi divergence: log Σ_k C(α, k) (1 − q)^(α − k) q^k exp((k² − k) / 2σ²) / (α − 1)."""
    if rate == 1:
        return order / (2 * noise * noise)
    terms = [
        _log_binomial(order, k)
        + k * math.log(rate)
        + (order - k) * math.log1p(-rate)
        + (k * k - k) / (2 * noise * noise)
        for k in range(order + 1)
    ]
    most = max(terms)
    total = math.fsum(math.exp(term - most) for term in terms)
    return max(0.0, (most + math.log(total)) / (order - 1))


@functools.lru_cache(maxsize=1 << 15)
def _log_binomial(n: int, k: int) -> float:
    return math.lgamma(n + 1) - math.lgamma(k + 1) - math.lgamma(n - k + 1)
