"""Computes the weighted sum of updates, one piece of a tensor at a time.

This is where FedAvg's sum is computed. At the default precision, `CompiledSum.add_all` passes the
updates to `fedtrain_add_fp32` in kernel/kernel.c. Without that compiled library,
`Float32Sum._accumulate` computes the same bits with numpy, and it is the easier one to read. To
step through it in a debugger, turn the library off with FEDTRAIN_KERNEL="".

A `Sum` adds updates elementwise, in the order of the calls of `add`. The sums' bytes therefore
depend neither on the size of the pieces nor on the thread or shard that sums a piece. A `Sum` has
one of three precisions:

- "Float32" adds the values of 16 updates to a partial sum, then the partial sum to the total. For
  hundreds of participants, the rounding error of "Float32" stays near that of one addition.
- "Float64" adds the updates in fp64.
- "Exact" adds fixed-point numbers, so the order and the grouping of the additions change no bit.
"""

import math
from collections.abc import Sequence
from typing import Protocol

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.kernel.library import Kernel, load_kernel

GROUP = 16
"""Number of updates whose values one partial sum adds up.

Partial sums reduce the relative rounding error at 256 participants from 3.6e-7 to 1.2e-7.
"""


class Sum(Protocol):
    """The weighted sum of one piece of all updates. Each thread reuses one for all its pieces."""

    def start(self, count: int, exponent: int = 0, out: Array | None = None) -> None:
        """Reset the sum to zero.

        `exponent` comes from `fixed_point_exponent` and matters only for "Exact". `out` is an fp32
        array of `count` elements that the sum may use and `result` may return, which saves a copy.
        """

    def add(self, value: Array, coefficient: float) -> None:
        """Add `coefficient * value`, where `value` is flat fp32."""

    def add_all(self, values: Sequence[Array], coefficients: Sequence[float]) -> None:
        """Add several values in order, with the same bits as a call of `add` for each value."""
        for value, coefficient in zip(values, coefficients, strict=True):
            self.add(value, coefficient)

    def result(self) -> Array:
        """Finish the sum and return it as flat fp32, valid until the next `start`."""


def create_sum(precision: str) -> Sum:
    """Create a "Float32", "Float64" or "Exact" sum. Raises ValueError for other precisions."""
    compiled = load_kernel()
    if precision == "Float32" and compiled is not None:
        return CompiledSum(compiled)
    try:
        return _SUMS[precision]()
    except KeyError:
        known = ", ".join(_SUMS)
        raise ValueError(f"precision: {precision!r} is not one of {known}") from None


def fixed_point_exponent(absmax: float) -> int:
    """The exponent e for "Exact": scaled by 2**e, means of values up to `absmax` are below 2**62.

    The coefficients' absolute values sum to 1 at most; half of int64's range is left for rounding.
    """
    assert 0 <= absmax < math.inf
    return 62 - math.frexp(absmax)[1] if absmax else 0


class Float32Sum(Sum):
    """Sums in fp32, with a partial sum for every `GROUP` updates."""

    def __init__(self) -> None:
        self._buffers = np.empty((3, 0), np.float32)
        self._total: Array
        self._partial: Array
        self._scratch: Array

    def start(self, count: int, exponent: int = 0, out: Array | None = None) -> None:
        if self._buffers.shape[1] < count:
            self._buffers = np.empty((3, count), np.float32)
        self._total, self._partial, self._scratch = self._buffers[:, :count]
        if out is not None:
            self._partial = out
        self._added = 0

    def add(self, value: Array, coefficient: float) -> None:
        if self._added and self._added % GROUP == 0:
            self._flush_partial()
        # `check_finite` detects infinite sums later.
        with np.errstate(over="ignore", invalid="ignore"):
            self._accumulate(value, np.float32(coefficient))
        self._added += 1

    def result(self) -> Array:
        if not self._added:
            self._total.fill(0)
            return self._total
        self._flush_partial()
        return self._total

    def _accumulate(self, value: Array, weight: np.float32) -> None:
        """Compute `partial += weight * value`. The first update of a group overwrites `partial`."""
        partial = self._partial
        if self._added % GROUP == 0:
            np.multiply(value, weight, out=partial)
        else:
            product = np.multiply(value, weight, out=self._scratch)
            np.add(partial, product, out=partial)

    def _flush_partial(self) -> None:
        """Add the partial sum of up to `GROUP` values to the total."""
        if self._added <= GROUP:
            self._total, self._partial = self._partial, self._total
        else:
            with np.errstate(over="ignore", invalid="ignore"):
                np.add(self._total, self._partial, out=self._total)


class CompiledSum(Float32Sum):
    """Sums in fp32 with the compiled C library; the result has the same bits as `Float32Sum`.

    The C library reads each value once, and the partial sum once for all values of a call.
    """

    def __init__(self, compiled: Kernel) -> None:
        super().__init__()
        self._compiled = compiled

    def add(self, value: Array, coefficient: float) -> None:
        self.add_all((value,), (coefficient,))

    def add_all(self, values: Sequence[Array], coefficients: Sequence[float]) -> None:
        start = 0
        while start < len(values):
            first = self._added % GROUP == 0
            if self._added and first:
                self._flush_partial()
            # The values of one call must belong to one partial sum.
            stop = min(len(values), start + GROUP - self._added % GROUP)
            self._compiled.add(self._partial, values[start:stop], coefficients[start:stop], first)
            self._added += stop - start
            start = stop


class Float64Sum(Sum):
    """Sums in fp64, with coefficients in fp64, too."""

    def __init__(self) -> None:
        self._total: Array
        self._product: Array
        self._wide = np.empty(0, np.float32)

    def start(self, count: int, exponent: int = 0, out: Array | None = None) -> None:
        if self._wide.size != count:
            self._total, self._product = np.empty((2, count))
            self._wide = np.empty(count, np.float32)
        self._total.fill(0)

    def add(self, value: Array, coefficient: float) -> None:
        with np.errstate(over="ignore", invalid="ignore"):
            np.multiply(value, np.float64(coefficient), out=self._product)
            np.add(self._total, self._product, out=self._total)

    def result(self) -> Array:
        with np.errstate(over="ignore", invalid="ignore"):
            self._wide[:] = self._total
        return self._wide


class ExactSum(Sum):
    """Sums in int64 fixed point, at the scale 2**exponent; the order of additions changes no bit.

    Each weighted value is rounded on its own, first to fp64 and then to a whole multiple of
    2**-exponent.
    """

    def __init__(self) -> None:
        self._total = np.empty(0, np.int64)
        self._term = np.empty(0)
        self._wide = np.empty(0, np.float32)

    def start(self, count: int, exponent: int = 0, out: Array | None = None) -> None:
        if self._wide.size != count:
            self._total, self._term = np.empty(count, np.int64), np.empty(count)
            self._wide = np.empty(count, np.float32)
        self._total.fill(0)
        self._exponent = exponent

    def add(self, value: Array, coefficient: float) -> None:
        scaled = np.float64(math.ldexp(coefficient, self._exponent))
        with np.errstate(over="ignore", invalid="ignore"):
            np.multiply(value, scaled, out=self._term)
            np.rint(self._term, out=self._term)
            np.add(self._total, self._term, out=self._total, dtype=np.int64, casting="unsafe")

    def result(self) -> Array:
        self._term[:] = self._total
        with np.errstate(over="ignore"):
            self._wide[:] = np.ldexp(self._term, -self._exponent, out=self._term)
        return self._wide


def to_fp32(value: Array, out: Array) -> Array:
    """Convert bf16, held as uint16, to fp32 in the array `out`; return fp32 values as they are."""
    if value.dtype == np.float32:
        return value
    wide = out[: value.size]
    np.left_shift(value, np.uint32(16), out=wide.view(np.uint32), dtype=np.uint32)
    return wide


_SUMS: dict[str, type[Sum]] = {
    "Float32": Float32Sum,
    "Float64": Float64Sum,
    "Exact": ExactSum,
}
