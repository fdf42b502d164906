"""The kernel, which is compiled from C, sums, encodes and decodes with the same bits as numpy.

Without a usable kernel, numpy does its work.
"""

import math
import shutil
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fedtrain.aggregation.reduce.sums import CompiledSum, Float32Sum, Sum, create_sum
from fedtrain.kernel import library as kernels
from fedtrain.kernel import quantize
from fedtrain.kernel.library import Kernel, build
from tests.support.aggregation.awkward_values import awkward_values

pytestmark = pytest.mark.thorough

needs_a_compiler = pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler")
SPECIAL = (0.0, -0.0, 1e-45, -1e-45, 1.1e-38, 1e30, -1e30, 3.4e38, 1.0)
STRANGE = (*SPECIAL, 0.3, -7.5, math.inf, -math.inf, math.nan)


@pytest.fixture(scope="module")
def compiled(tmp_path_factory: pytest.TempPathFactory) -> Kernel:
    library = tmp_path_factory.mktemp("kernel") / "libkernel.so"
    build(library)
    return Kernel(library)


@needs_a_compiler
@given(
    number=st.integers(1, 40),
    count=st.integers(0, 400),
    strange=st.booleans(),
    seed=st.integers(0, 2**32 - 1),
)
@settings(max_examples=200, deadline=None)
def test_the_kernel_gives_the_bits_of_numpy(
    compiled: Kernel, number: int, count: int, strange: bool, seed: int
) -> None:
    rng = np.random.default_rng(seed)
    both: tuple[Sum, Sum] = (Float32Sum(), CompiledSum(compiled))
    for running in both:
        running.start(count)
    values, weights = [], []
    for _ in range(number):
        drawn = rng.choice(SPECIAL, count) if strange else rng.normal(size=count)
        values.append(drawn.astype(np.float32))
        weights.append(float(rng.uniform(0, 1)))
    for running in both:
        running.add_all(values, weights)
    assert_same_bits(*(running.result() for running in both))


@needs_a_compiler
@pytest.mark.parametrize("in_numpy", quantize.ALL, ids=lambda one: one.name)
@given(seed=st.integers(0, 2**32 - 1), count=st.integers(0, 2000), before=st.integers(0, 3))
@settings(deadline=None)
def test_the_kernel_encodes_and_decodes_to_the_bits_of_numpy(
    compiled: Kernel, in_numpy: quantize.Quantizer, seed: int, count: int, before: int
) -> None:
    values = np.concatenate([np.ones(before, np.float32), awkward_values(seed, count)])[before:]
    in_c, parts = compiled.quantizers[in_numpy.name], in_numpy.encode(values)
    assert [part.tobytes() for part in in_c.encode(values)] == [part.tobytes() for part in parts]
    assert in_c.decode(*parts, count).tobytes() == in_numpy.decode(*parts, count).tobytes()


def assert_same_bits(in_numpy: np.ndarray, in_c: np.ndarray) -> None:
    assert np.array_equal(np.isnan(in_numpy), np.isnan(in_c))
    known = ~np.isnan(in_numpy)  # infinity minus infinity is a NaN with either sign
    assert in_numpy[known].tobytes() == in_c[known].tobytes()


@needs_a_compiler
@pytest.mark.parametrize("number", range(1, 21))
def test_any_number_of_updates_gives_the_bits_of_numpy(compiled: Kernel, number: int) -> None:
    rng = np.random.default_rng(number)
    # The slices begin at the elements 0, 1 and 3, and 37 is no multiple of a vector register's
    # length
    for before, count in ((0, 0), (0, 1), (1, 37), (3, 1024)):
        drawn = rng.choice(STRANGE, (number, before + count)).astype(np.float32)
        values = [row[before:] for row in drawn]
        weights = rng.uniform(0, 1, number).tolist()
        in_numpy, one_by_one, at_once = Float32Sum(), CompiledSum(compiled), CompiledSum(compiled)
        in_numpy.start(count, out=np.empty(count, np.float32))
        one_by_one.start(count)
        at_once.start(count, out=np.empty(count, np.float32))
        for value, weight in zip(values, weights, strict=True):
            in_numpy.add(value, weight)
            one_by_one.add(value, weight)
        at_once.add_all(values, weights)
        expected = in_numpy.result()
        assert_same_bits(expected, one_by_one.result())
        assert_same_bits(expected, at_once.result())


@needs_a_compiler
def test_a_named_library_is_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    build(tmp_path / "mine.so")
    monkeypatch.setenv("FEDTRAIN_KERNEL", str(tmp_path / "mine.so"))
    monkeypatch.setattr(
        "fedtrain.aggregation.reduce.sums.load_kernel", kernels.load_kernel.__wrapped__
    )
    assert type(create_sum("Float32")) is CompiledSum


@pytest.mark.release
@needs_a_compiler
@pytest.mark.parametrize(("wide", "narrow"), [('"avx512f", ', ""), ("defined(__GLIBC__)", "0")])
def test_processors_with_shorter_vectors_give_the_same_bits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wide: str, narrow: str
) -> None:
    text = kernels.compiler.SOURCE.read_text()
    assert wide in text
    text = text.replace(wide, narrow)
    (tmp_path / "kernel.c").write_text(text)
    monkeypatch.setattr(kernels.compiler, "SOURCE", tmp_path / "kernel.c")
    build(tmp_path / "libkernel.so")  # compares the bits with numpy's
    assert (tmp_path / "libkernel.so").exists()


@pytest.mark.release
@needs_a_compiler
@pytest.mark.parametrize("product", ["value[j] * weight", "sizes[j]"])
def test_a_kernel_with_other_bits_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, product: str
) -> None:
    other = tmp_path / "kernel.c"
    source = kernels.compiler.SOURCE.read_text()
    text = source.replace(f"+= {product}", f"+= {product} * 2")
    assert text != kernels.compiler.SOURCE.read_text()
    other.write_text(text)
    monkeypatch.setattr(kernels.compiler, "SOURCE", other)
    with pytest.raises(ValueError, match="numpy's bits"):
        build(tmp_path / "libkernel.so")
    assert list(tmp_path.iterdir()) == [other]


@pytest.mark.parametrize("content", [None, b"", b"not a library"])
def test_a_library_that_cannot_be_loaded_adds_one_line_to_the_log(
    content: bytes | None,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    library = tmp_path / "wrong.so"
    if content is not None:
        library.write_bytes(content)
    monkeypatch.setenv("FEDTRAIN_KERNEL", str(library))
    assert kernels.load_kernel.__wrapped__() is None
    said = capsys.readouterr().out.splitlines()
    assert len(said) == 1
    assert "falling back to numpy" in said[0]


def test_without_a_library_numpy_sums_silently(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.delenv("FEDTRAIN_KERNEL", raising=False)
    monkeypatch.setattr(kernels, "LIBRARY", tmp_path / "none.so")
    monkeypatch.setattr(
        "fedtrain.aggregation.reduce.sums.load_kernel", kernels.load_kernel.__wrapped__
    )
    assert type(create_sum("Float32")) is Float32Sum
    assert capsys.readouterr().out == ""
