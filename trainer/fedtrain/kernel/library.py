"""Loads the compiled C library for fp32 sums, Int4 and Int2; without it, numpy gives the same bits.

    python -m fedtrain.aggregation.kernel        # compile the kernel, with $CC or cc

FEDTRAIN_KERNEL is the path of a library to use instead of libkernel.so; "" selects numpy. If a
library cannot be loaded, or its results differ from numpy's bits, the process uses numpy, and
writes a line into its log.
"""

import ctypes
import functools
import os
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from fedtrain.common import file_status
from fedtrain.common.job_log import log
from fedtrain.kernel import compiler, quantize
from fedtrain.kernel.compiler import LIBRARY
from fedtrain.kernel.quantize import Array, Quantizer

VERSION = 3


class CompiledQuantizer:
    """The C library's twin of `numpy_twin`, a quantizer in `fedtrain.kernel.quantize`."""

    def __init__(self, loaded: ctypes.CDLL, numpy_twin: Quantizer) -> None:
        self.name, self.per_byte = numpy_twin.name, numpy_twin.per_byte
        self._encode = getattr(loaded, f"fedtrain_encode_{self.name}")
        self._decode = getattr(loaded, f"fedtrain_decode_{self.name}")
        for function in (self._encode, self._decode):
            function.argtypes = [*[ctypes.c_void_p] * 3, ctypes.c_size_t]
            function.restype = ctypes.c_int

    def encode(self, values: Array) -> tuple[Array, Array]:
        values = np.require(values, np.float32, ("C", "A"))
        codes = np.empty(-(-values.size // self.per_byte), np.uint8)
        scales = np.empty(-(-values.size // quantize.BLOCK), np.uint16)
        if self._encode(values.ctypes.data, codes.ctypes.data, scales.ctypes.data, values.size):
            raise ValueError(quantize.NOT_FINITE)
        return codes, scales

    def decode(self, codes: Array, scales: Array, count: int) -> Array:
        codes = np.require(codes, np.uint8, ("C", "A"))
        scales = np.require(scales, np.uint16, ("C", "A"))
        assert codes.size == -(-count // self.per_byte), "C does not check bounds"
        assert scales.size == -(-count // quantize.BLOCK), "C does not check bounds"
        values = np.empty(count, np.float32)
        if self._decode(values.ctypes.data, codes.ctypes.data, scales.ctypes.data, count):
            raise ValueError(quantize.MINUS_EIGHT)
        return values


class Kernel:
    """The loaded C library, whose functions sum, encode and decode updates.

    Raises OSError if the library cannot be loaded, and ValueError if its version, functions or
    results are wrong.
    """

    def __init__(self, path: Path) -> None:
        loaded = ctypes.CDLL(str(path))  # ctypes releases the GIL during calls
        try:
            if (version := loaded.fedtrain_kernel_version()) != VERSION:
                raise ValueError(f"its version is {version}, not {VERSION}")
            self._add = loaded.fedtrain_add_fp32
            self.quantizers = {one.name: CompiledQuantizer(loaded, one) for one in quantize.ALL}
        except AttributeError as error:
            raise ValueError(f"a function is missing: {error}") from None
        pointer, size = ctypes.c_void_p, ctypes.c_size_t
        self._add.argtypes = [pointer, pointer, pointer, size, size, ctypes.c_int]
        self._add.restype = None
        self._test_sums()
        self._test_quantizers()

    def add(
        self, partial: Array, values: Sequence[Array], weights: Sequence[float], first: bool
    ) -> None:
        """Compute `partial += weight * value` in fp32; `first` discards the old sum."""
        assert partial.dtype == np.float32
        assert partial.flags.c_contiguous
        assert len(values) == len(weights), "C does not check bounds"
        for value in values:
            assert value.dtype == np.float32
            assert value.shape == partial.shape == (partial.size,), "C does not check bounds"
        if not all(value.flags.c_contiguous and value.flags.aligned for value in values):
            values = [np.require(value, requirements=("C", "A")) for value in values]
        number = len(values)
        addresses = (ctypes.c_void_p * number)(*[value.ctypes.data for value in values])
        factors = (ctypes.c_float * number)(*weights)
        self._add(partial.ctypes.data, addresses, factors, number, partial.size, first)

    def _test_sums(self) -> None:
        """Compare with numpy, since fused multiply-add or flushed subnormals would change bits."""
        bits = np.random.default_rng(7).integers(0, 0x7F00, 203, np.uint32)
        bits[:3] = 0x8000, 1, 0x8001
        value = (bits << 16).view(np.float32) * np.float32(1 / 3)
        weight = np.float32(0.7)
        expected = value * weight
        for other in (value[::-1], value, value[::-1]):
            expected += other * weight
        found = np.empty_like(value)
        for first in (True, False):
            self.add(found, (value, value[::-1]), [float(weight)] * 2, first=first)
        if found.tobytes() != expected.tobytes():
            raise ValueError("the library's sums differ from numpy's bits")

    def _test_quantizers(self) -> None:
        """Compare with numpy on blocks of zeros and of tiny to huge values, and a shorter one."""
        sizes = np.repeat([0, 1e-40, 1e-30, 1e-3, 1, 5e37, 1], quantize.BLOCK)[:-29]
        values = (np.random.default_rng(7).normal(size=sizes.size) * sizes).astype(np.float32)
        for one in quantize.ALL:
            compiled, parts = self.quantizers[one.name], one.encode(values)
            expected = (*parts, one.decode(*parts, values.size))
            found = (*compiled.encode(values), compiled.decode(*parts, values.size))
            if any(a.tobytes() != b.tobytes() for a, b in zip(found, expected, strict=True)):
                raise ValueError(f"the library's {one.name} differs from numpy's bits")


@functools.cache
def load_kernel() -> Kernel | None:
    """Load the compiled C library at the first call; return None if numpy must do its work."""
    named = os.environ.get("FEDTRAIN_KERNEL")
    if named == "" or (named is None and not file_status.exists(LIBRARY)):
        return None
    path = LIBRARY if named is None else Path(named).absolute()
    try:
        return Kernel(path)
    except (OSError, ValueError) as error:
        log(f"cannot use the compiled kernel {path}, falling back to numpy: {error}")
        return None


def fastest(quantizer: Quantizer) -> Quantizer:
    """The compiled twin of a numpy quantizer, or the quantizer itself without a kernel."""
    kernel = load_kernel()
    return quantizer if kernel is None else kernel.quantizers[quantizer.name]


def build(library: Path = LIBRARY) -> None:
    """Compile the C library and test its results.

    Raises OSError or CalledProcessError if the compilation fails, and ValueError if the new
    library's results are wrong. After an error, the old library stays in place.
    """
    compiler.compile_library(library, check=Kernel)
