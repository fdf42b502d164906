"""Tests Int4 and Int2: their sizes and errors, awkward blocks, and bounded error feedback."""

import hashlib
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fedtrain.files import codecs
from fedtrain.files.codecs import Codec, Int2, Int4
from tests.support.aggregation.awkward_values import awkward_values

both = pytest.mark.parametrize("codec", [Int4(), Int2()], ids=["Int4", "Int2"])
seeds, counts = st.integers(0, 2**32 - 1), st.integers(1, 1000)


@pytest.fixture(params=["the kernel, if it is built", "numpy"])
def either_arithmetic(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "numpy":
        monkeypatch.setattr(codecs, "fastest", lambda quantizer: quantizer)


def normal(count: int, seed: int = 0) -> Any:
    return np.random.default_rng(seed).normal(size=count).astype(np.float32)


def round_trip(codec: Codec, values: Any) -> Any:
    return codec.decode(codec.encode(values), values.size)


def blocks(codec: Codec, values: Any) -> list[tuple[Any, Any]]:
    """Each block that is not negligible, and its error, in fp64."""
    wide = values.astype(np.float64)
    error = round_trip(codec, values) - wide
    pairs = [(wide[at : at + 128], error[at : at + 128]) for at in range(0, values.size, 128)]
    return [pair for pair in pairs if np.abs(pair[0]).max() >= 2.0**-100]


@pytest.mark.parametrize(("codec", "size", "error"), [(Int4(), 66, 0.015), (Int2(), 34, 0.12)])
def test_bytes_per_block_and_squared_error_of_normal_values(
    codec: Codec, size: int, error: float
) -> None:
    values = normal(128_000)
    assert sum(part.nbytes for part in codec.encode(values)) == 1000 * size
    assert np.mean((round_trip(codec, values) - values) ** 2) < error


@settings(deadline=None)
@given(seed=seeds, count=counts)
def test_int4_is_off_by_at_most_half_a_step(seed: int, count: int) -> None:
    for block, error in blocks(Int4(), awkward_values(seed, count)):
        assert np.abs(error).max() <= np.abs(block).max() / 14 * 1.0001


@settings(deadline=None)
@given(seed=seeds, count=counts)
def test_int2_leaves_less_than_it_was_given(seed: int, count: int) -> None:
    for block, error in blocks(Int2(), awkward_values(seed, count)):
        assert np.sum(error**2) <= 0.75 * np.sum(block**2)


@both
@settings(deadline=None)
@given(seed=seeds, count=counts)
def test_decoded_values_are_finite_and_never_subnormal(codec: Codec, seed: int, count: int) -> None:
    sizes = np.abs(round_trip(codec, awkward_values(seed, count)))
    assert np.isfinite(sizes).all()
    assert (sizes[sizes > 0] >= np.finfo(np.float32).tiny).all()


@both
def test_rows_of_an_embedding_without_a_gradient_stay_zero(codec: Codec) -> None:
    table = normal(6 * 768).reshape(6, 768)
    table[[0, 2, 3]] = 0
    assert round_trip(codec, table.ravel()).reshape(6, 768)[[0, 2, 3]].tobytes() == bytes(3 * 3072)


@both
def test_an_outlier_arrives_and_adds_no_noise_to_its_block(codec: Codec) -> None:
    values = normal(128)
    values[17] = -1000
    back = round_trip(codec, values)
    assert back[17] == pytest.approx(-1000, rel=0.04)
    assert np.count_nonzero(back) == 1


def test_int2_fits_a_short_last_block_to_its_own_values() -> None:
    values = np.array([1, -0.25, 0.25], np.float32)
    assert round_trip(Int2(), values).tolist() == values.tolist()


@both
@pytest.mark.parametrize("kind", ["noise", "constant", "outlier", "heavy tails", "sparse", "once"])
def test_error_feedback_stays_bounded(codec: Codec, kind: str) -> None:
    rng, constant = np.random.default_rng(1), normal(1000)
    remainder, largest = np.zeros(1000, np.float32), 0.0
    for number in range(300):
        step = {
            "noise": rng.normal(size=1000),
            "constant": constant,
            "outlier": constant + 300 * (np.arange(1000) % 128 == 5),
            "heavy tails": rng.standard_t(2, 1000),
            "sparse": constant * (rng.random(1000) < 0.05),
            "once": constant * (number == 0),
        }[kind].astype(np.float32)
        wanted = step + remainder
        remainder = wanted - round_trip(codec, wanted)
        largest = max(largest, float(np.linalg.norm(step)))
        assert np.linalg.norm(remainder) <= 1.5 * largest
    if kind == "once":
        assert np.abs(remainder).max() < 2.0**-100


@pytest.mark.usefixtures("either_arithmetic")
@pytest.mark.parametrize(
    ("codec", "digest"), [(Int4(), "073448b54fd9a9e2"), (Int2(), "837de7161badb186")]
)
def test_the_bits_never_change(codec: Codec, digest: str) -> None:
    """Sites rebuild models with whatever version they have, so the encoding is a contract."""
    words = np.frombuffer(hashlib.shake_128(b"fedtrain").digest(4 * 5003), "<u4")
    values = (words & np.uint32(0x83FFFFFF) | np.uint32(0x38000000)).view(np.float32)
    parts = codec.encode(values)
    found = b"".join(one.tobytes() for one in (*parts, codec.decode(parts, values.size)))
    assert hashlib.sha256(found).hexdigest()[:16] == digest


@both
@pytest.mark.usefixtures("either_arithmetic")
@pytest.mark.parametrize("value", [np.nan, np.inf, -np.inf])
def test_a_value_that_is_not_finite_is_not_encoded(codec: Codec, value: float) -> None:
    values = normal(200)
    values[-1] = value
    with pytest.raises(ValueError, match="not finite"):
        codec.encode(values)


@pytest.mark.usefixtures("either_arithmetic")
@pytest.mark.parametrize(("at", "byte"), [(0, 0x08), (63, 0x81), (99, 0x80)])
def test_int4_refuses_minus_eight(at: int, byte: int) -> None:
    codes, scales = Int4().encode(normal(200))
    codes[at] = byte
    with pytest.raises(ValueError, match="symmetrical"):
        Int4().decode((codes, scales), 200)


@both
def test_bits_after_the_last_value_are_refused(codec: Codec) -> None:
    codes, scales = codec.encode(normal(131))
    codes[-1] |= 0x40
    with pytest.raises(ValueError, match="after the last value"):
        codec.decode((codes, scales), 131)
