"""The sums of updates are as accurate as documented, and have the same bits however the updates are
divided or grouped.
"""

import math
import random
from collections.abc import Sequence

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from benchmarks.mean import mean_of
from fedtrain.aggregation.reduce.sums import GROUP, create_sum, fixed_point_exponent, to_fp32
from tests.support.tiers import crossed

pytestmark = pytest.mark.thorough

PRECISIONS = ("Float32", "Float64", "Exact")
DTYPES = ("F32", "BF16")
PROMISED = 3e-7
"""The documented limit for the error of a weighted sum, divided by the norm of sum w|delta|."""


def as_dtype(values: np.ndarray, dtype: str) -> np.ndarray:
    if dtype == "BF16":
        return (values.astype(np.float32).view(np.uint32) >> 16).astype(np.uint16)
    return values.astype(np.float32)


def in_fp64(value: np.ndarray) -> np.ndarray:
    """An update's values in fp64, converted in another way than by the aggregator."""
    if value.dtype == np.uint16:
        return np.frombuffer(
            b"".join(b"\0\0" + int(bits).to_bytes(2, "little") for bits in value), "<f4"
        ).astype(np.float64)
    return value.astype(np.float64)


def deltas(dtype: str, participants: int, count: int, seed: int = 0) -> list[np.ndarray]:
    """Independent random updates, whose values span six orders of magnitude."""
    rng = np.random.default_rng(seed)
    scale = 10.0 ** rng.uniform(-6, 0, count)
    return [as_dtype(scale * rng.normal(size=count), dtype) for _ in range(participants)]


def weights_of(participants: int, seed: int = 0) -> list[float]:
    """Random weights for participants with a sum of 1, as uneven as the sizes of real data sets."""
    drawn = np.random.default_rng(seed).lognormal(4, 2, participants) + 50
    return [float(weight) for weight in drawn / drawn.sum()]


def summed(
    values: Sequence[np.ndarray], weights: Sequence[float], precision: str = "Float32"
) -> np.ndarray:
    absmax = max(float(np.abs(in_fp64(value)).max(initial=0.0)) for value in values)
    running = create_sum(precision)
    running.start(values[0].size, fixed_point_exponent(absmax))
    for value, weight in zip(values, weights, strict=True):
        running.add(to_fp32(value, np.empty(value.size, np.float32)), weight)
    return running.result().copy()


def error(values: Sequence[np.ndarray], weights: Sequence[float], found: np.ndarray) -> float:
    """The error of the weighted sum `found`, divided by the norm of sum w|delta|."""
    terms = [in_fp64(value) * weight for value, weight in zip(values, weights, strict=True)]
    size = float(np.linalg.norm(np.sum(np.abs(terms), axis=0)))
    return float(np.linalg.norm(found - np.sum(terms, axis=0))) / size if size else 0.0


@pytest.mark.parametrize("dtype", DTYPES)
@pytest.mark.parametrize("precision", PRECISIONS)
@given(participants=st.integers(1, 50), count=st.integers(1, 40), seed=st.integers(0, 2**32 - 1))
@settings(max_examples=25, deadline=None)
def test_the_error_is_within_the_documented_limit(
    precision: str, dtype: str, participants: int, count: int, seed: int
) -> None:
    values = deltas(dtype, participants, count, seed)
    weights = weights_of(participants, seed)
    assert error(values, weights, summed(values, weights, precision)) <= PROMISED


@pytest.mark.parametrize("dtype", DTYPES)
def test_the_error_is_within_the_limit_for_256_participants(dtype: str) -> None:
    values, weights = deltas(dtype, 256, 2_000), weights_of(256)
    errors = {p: error(values, weights, summed(values, weights, p)) for p in PRECISIONS}
    assert errors["Float32"] <= PROMISED
    rounding_of_the_result = 6e-8
    assert errors["Float64"] <= rounding_of_the_result
    assert errors["Exact"] <= rounding_of_the_result
    assert errors["Float64"] < errors["Float32"]


def test_partial_sums_err_less_than_one_long_sum() -> None:
    values = [np.full(1000, 0.1, np.float32)] * 256
    weights = [1 / 256] * 256
    one_long_sum = np.zeros(1000, np.float32)
    for value, weight in zip(values, weights, strict=True):
        one_long_sum += value * np.float32(weight)
    ours = error(values, weights, summed(values, weights))
    assert ours < error(values, weights, one_long_sum) / 2


@given(
    participants=st.integers(1, 40),
    count=st.integers(1, 20),
    dtype=st.sampled_from(DTYPES),
    chance=st.randoms(use_true_random=False),
)
@settings(max_examples=50, deadline=None)
def test_exact_has_the_same_bits_in_any_order(
    participants: int, count: int, dtype: str, chance: random.Random
) -> None:
    values, weights = deltas(dtype, participants, count), weights_of(participants)
    order = list(range(participants))
    chance.shuffle(order)
    again = summed([values[k] for k in order], [weights[k] for k in order], "Exact")
    assert again.tobytes() == summed(values, weights, "Exact").tobytes()


@given(
    participants=st.integers(2, 40),
    count=st.integers(1, 20),
    chance=st.randoms(use_true_random=False),
)
@settings(max_examples=50, deadline=None)
def test_exact_has_the_same_bits_in_any_grouping(
    participants: int, count: int, chance: random.Random
) -> None:
    """In a hierarchy, each aggregator sums a group of updates as integers, and the top aggregator
    adds these sums.
    """
    values, weights = deltas("F32", participants, count), weights_of(participants)
    exponent = fixed_point_exponent(max(float(np.abs(value).max()) for value in values))
    groups = [create_sum("Exact") for _ in range(chance.randint(1, participants))]
    for group in groups:
        group.start(count, exponent)
    for value, weight in zip(values, weights, strict=True):
        chance.choice(groups).add(value, weight)
    top = create_sum("Exact")
    top.start(count, exponent)
    for group in groups:
        top._total += group._total  # type: ignore[attr-defined]
    assert top.result().tobytes() == summed(values, weights, "Exact").tobytes()


@pytest.mark.parametrize("dtype", DTYPES)
@pytest.mark.parametrize("precision", PRECISIONS)
@pytest.mark.parametrize("participants", [1, GROUP, GROUP + 1])
def test_zeros_sum_to_zero(precision: str, dtype: str, participants: int) -> None:
    values = [as_dtype(np.zeros(5), dtype)] * participants
    assert not summed(values, weights_of(participants), precision).any()


@pytest.mark.parametrize("precision", PRECISIONS)
def test_a_sum_of_nothing_is_zero_even_after_another_sum(precision: str) -> None:
    running = create_sum(precision)
    running.start(3)
    running.add(np.ones(3, np.float32), 1.0)
    running.result()
    running.start(3)
    assert running.result().tolist() == [0, 0, 0]


@pytest.mark.parametrize("precision", PRECISIONS)
@pytest.mark.parametrize("size", [1e-45, 1e-38, 1e-9, 1.0, 1e30, 3.4e38])
def test_one_participant_gets_its_own_values_back(precision: str, size: float) -> None:
    value = np.array([size, -size, size / 2, 0.0]).astype(np.float32)
    assert summed([value], [1.0], precision).tobytes() == value.tobytes()


@pytest.mark.parametrize("precision", PRECISIONS)
@pytest.mark.parametrize("size", [1e-30, 1e30])
def test_the_limit_holds_for_very_small_and_very_large_values(precision: str, size: float) -> None:
    values = [value * np.float32(size) for value in deltas("F32", 40, 100)]
    weights = weights_of(40)
    assert error(values, weights, summed(values, weights, precision)) <= PROMISED


def test_subnormals_are_summed_to_the_last_of_their_bits() -> None:
    values = [np.array([k * 2.0**-149, 1e-45], np.float32) for k in range(1, 9)]
    last = 2.0**-149
    for precision in ("Float64", "Exact"):
        found = summed(values, [1 / 8] * 8, precision)
        assert abs(float(found[0]) - 4.5 * last) <= last / 2


@given(absmax=st.floats(1e-45, 3.5e38))
def test_the_scale_of_exact_uses_62_bits_and_no_more(absmax: float) -> None:
    assert 2.0**61 <= math.ldexp(absmax, fixed_point_exponent(absmax)) < 2.0**62


def test_exact_does_not_overflow_at_its_largest() -> None:
    value = np.array([3.4028235e38, -3.4028235e38], np.float32)
    found = summed([value] * 256, [1 / 256] * 256, "Exact")
    assert found.tobytes() == value.tobytes()


@pytest.mark.parametrize("precision", ["Float32", "Float64"])
def test_infinities_and_nans_pass_without_a_warning(precision: str) -> None:
    value = np.array([np.inf, np.nan, 1.0], np.float32)
    running = create_sum(precision)
    running.start(3)
    running.add(value, 0.5)
    running.add(value, 0.5)
    assert np.isfinite(running.result()).tolist() == [False, False, True]


def test_an_fp32_value_is_not_copied() -> None:
    value = np.ones(3, np.float32)
    assert to_fp32(value, np.empty(0, np.float32)) is value


def test_an_unknown_precision_is_refused_by_name() -> None:
    with pytest.raises(ValueError, match="'Float16' is not one of Float32, Float64, Exact"):
        create_sum("Float16")


@pytest.mark.parametrize(("precision", "dtype"), crossed([*PRECISIONS], [*DTYPES]))
def test_threads_and_the_size_of_pieces_change_no_bit(
    precision: str, dtype: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    values, weights = deltas(dtype, 20, 5000), weights_of(20)
    updates = [{"a": value.reshape(50, 100), "b": value[:7], "c": value[:0]} for value in values]
    whole = mean_of(updates, weights, precision=precision)
    assert error(values, weights, whole["a"].reshape(-1)) <= PROMISED
    assert whole["a"].shape == (50, 100)
    assert whole["c"].size == 0
    for nbytes, threads in ((4, 1), (60, 3), (1 << 12, 2)):
        monkeypatch.setattr("benchmarks.mean.PIECE_BYTES", nbytes)
        again = mean_of(updates, weights, threads, precision)
        assert {name: array.tobytes() for name, array in again.items()} == {
            name: array.tobytes() for name, array in whole.items()
        }
