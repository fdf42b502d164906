"""Loads the compiled C library that sums updates in fp32; without it, numpy gives the same bits.

    python -m fedtrain.aggregation.kernel        # compile the kernel, with $CC or cc

FEDTRAIN_KERNEL is the path of a library to use instead of libkernel.so; "" selects numpy. If a
library cannot be loaded, or its sums differ from numpy's bits, the aggregator uses numpy, and
writes a line into its log.
"""

import ctypes
import functools
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from fedtrain.aggregation import kernel_build
from fedtrain.aggregation.kernel_build import LIBRARY
from fedtrain.common.job_log import log
from fedtrain.files.layout import Array

VERSION = 2


class Kernel:
    """The loaded C library, whose functions sum updates.

    Raises OSError if the library cannot be loaded, and ValueError if its version, functions or sums
    are wrong.
    """

    def __init__(self, path: Path) -> None:
        loaded = ctypes.CDLL(str(path))  # ctypes releases the GIL during calls
        try:
            version = loaded.fedtrain_kernel_version()
            self._fp32, self._bf16 = loaded.fedtrain_add_fp32, loaded.fedtrain_add_bf16
        except AttributeError as error:
            raise ValueError(f"a function is missing: {error}") from None
        if version != VERSION:
            raise ValueError(f"its version is {version}, not {VERSION}")
        pointer, size = ctypes.c_void_p, ctypes.c_size_t
        for function in (self._fp32, self._bf16):
            function.argtypes = [pointer, pointer, pointer, size, size, ctypes.c_int]
            function.restype = None
        self._self_test()

    def add(
        self, partial: Array, values: Sequence[Array], weights: Sequence[float], first: bool
    ) -> None:
        """Compute `partial += weight * value` for each value; `first` discards the old sum.

        `partial` is fp32. The values are either all fp32 or all bf16, held as uint16.
        """
        dtype = values[0].dtype
        assert partial.dtype == np.float32
        assert dtype in (np.float32, np.uint16)
        assert partial.flags.c_contiguous
        assert len(values) == len(weights), "C does not check bounds"
        for value in values:
            assert value.dtype == dtype
            assert value.shape == partial.shape == (partial.size,), "C does not check bounds"
        if not all(value.flags.c_contiguous and value.flags.aligned for value in values):
            values = [np.require(value, requirements=("C", "A")) for value in values]
        number = len(values)
        addresses = (ctypes.c_void_p * number)(*[value.ctypes.data for value in values])
        factors = (ctypes.c_float * number)(*weights)
        function = self._bf16 if dtype == np.uint16 else self._fp32
        function(partial.ctypes.data, addresses, factors, number, partial.size, first)

    def _self_test(self) -> None:
        """Compare with numpy, since fused multiply-add or flushed subnormals would change bits."""
        bits = np.random.default_rng(7).integers(0, 0x7F00, 203).astype(np.uint16)
        bits[:3] = 0x8000, 1, 0x8001
        narrow = (bits.astype(np.uint32) << 16).view(np.float32)
        wide = narrow * np.float32(1 / 3)
        weight = np.float32(0.7)
        expected, found = np.empty((2, bits.size), np.float32)
        for value, same in ((wide, wide), (bits, narrow)):
            np.multiply(same, weight, out=expected)
            for other in (same[::-1], same, same[::-1]):
                np.add(expected, other * weight, out=expected)
            for first in (True, False):
                self.add(found, (value, value[::-1]), [float(weight)] * 2, first=first)
            if found.tobytes() != expected.tobytes():
                raise ValueError("the library's sums differ from numpy's bits")


@functools.cache
def load_kernel() -> Kernel | None:
    """Load the compiled C library at the first call; return None if numpy must compute the sums."""
    named = os.environ.get("FEDTRAIN_KERNEL")
    if named == "" or (named is None and not LIBRARY.exists()):
        return None
    path = LIBRARY if named is None else Path(named).absolute()
    try:
        return Kernel(path)
    except (OSError, ValueError) as error:
        log(f"cannot use the compiled kernel {path}, falling back to numpy: {error}")
        return None


def build(library: Path = LIBRARY) -> None:
    """Compile the C library and test its sums.

    Raises OSError or CalledProcessError if the compilation fails, and ValueError if the new
    library's sums are wrong. After an error, the old library stays in place.
    """
    kernel_build.compile_library(library, check=Kernel)


def main() -> None:
    try:
        build()
    except (OSError, ValueError, subprocess.CalledProcessError) as error:
        sys.exit(f"cannot build the kernel, so numpy will be used: {error}")
    print(f"wrote {LIBRARY}")


if __name__ == "__main__":
    main()
