"""Checks that an update's values are finite and not too large, before they are summed.

The check is a cheap fp32 sum of squares over rows of 1,024 values, repeated in fp64 where it is
very small, very large or not finite. Rows are aligned to the start of the tensor and added in
order, so an update's norm does not depend on how many values are read at a time.
"""

from typing import cast

import numpy as np

from fedtrain.aggregation.work_units import ROW
from fedtrain.files.layout import Array

MAX_MAGNITUDE = 2.0**56
"""Limit for the magnitude of a value in an update (7.2e16).

Updates with values up to 2**56 cannot let weights grow without end. A weight of 2**81 cannot grow,
since any mean of updates is below half of the distance to the next fp32 number. The square of a
value, summed over a thousand rounds by an adaptive server optimizer, stays far below 2**128, the
limit of fp32.
"""

_MIN_FP32_SUM, _MAX_FP32_SUM = 2.0**-80, 2.0**112
"""Sums of 1,024 squares outside 2**-80 to 2**112 are inexact in fp32, so repeat them in fp64."""


class InvalidUpdate(ValueError):
    """An update must be rejected, for a CamelCase `reason` and with a message for its sender."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


def check_and_sum_squares(piece: Array, name: str, running: float) -> float:
    """Check flat fp32 values of an update, and return `running` plus the sum of their squares.

    Raises InvalidUpdate if a value is not finite (NotFinite) or too large (TooLarge). The caller of
    `check_and_sum_squares` must disable numpy's warnings about overflows.
    """
    whole = piece.size // ROW * ROW
    sums = [np.array([running])]
    for rows in (piece[:whole].reshape(-1, ROW), piece[whole:].reshape(1, -1)):
        if rows.size:
            sums.append(_sum_rows(rows, name))
    return float(np.add.accumulate(np.concatenate(sums))[-1])


def _sum_rows(rows: Array, name: str) -> Array:
    sums = np.einsum("ij,ij->i", rows, rows).astype(np.float64)
    odd = ~((sums >= _MIN_FP32_SUM) & (sums <= _MAX_FP32_SUM))
    if odd.any():
        # Squares of fp32 values cannot overflow in fp64, so a sum is finite iff all its values are.
        wide = rows[odd].astype(np.float64)
        sums[odd] = exact = np.einsum("ij,ij->i", wide, wide)
        if not np.isfinite(exact).all():
            raise InvalidUpdate("NotFinite", f"tensor {name[:80]!a} contains NaN or infinity")
        if exact.max() > MAX_MAGNITUDE**2 and np.abs(wide).max() > MAX_MAGNITUDE:
            raise InvalidUpdate(
                "TooLarge", f"tensor {name[:80]!a} has values above {MAX_MAGNITUDE:.1e}"
            )
    return cast("Array", sums)


def abs_max(piece: Array) -> float:
    """The largest magnitude in a piece of an update; 0 for an empty piece."""
    return max(float(piece.max()), -float(piece.min())) if piece.size else 0.0
