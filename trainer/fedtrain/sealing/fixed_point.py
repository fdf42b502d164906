"""Converts updates to fixed-point numbers, whose sums are exact modulo 2^32 in any order.

An update's L2 norm is at most `bound`, so no value of an update is larger than `bound`. With n
participants, the value x becomes the integer nearest to x / n · 2^30 / bound. The integers of all
participants then sum to at most 2^30, far from the limits of int32.

With shared noise, no update is clipped. A value becomes the integer nearest to x · 2^31 / bound,
and a sum beyond `bound` wraps around.
"""

import math

import numpy as np

from fedtrain.files.layout import Array
from fedtrain.files.schema import Schema, TensorSpec

ONE = 2.0**30
WRAP = 2.0**31


def scale_factor(bound: float, parties: int) -> float:
    """The factor by which a participant multiplies the values of its update."""
    return ONE / (bound * parties)


def quantize(values: Array, by: np.float32) -> tuple[Array, float]:
    """Scale and round the fp32 `values`, which are overwritten.

    Returns the integers as uint32, and the sum of squares of the rounding errors in their unit.
    """
    np.multiply(values, by, out=values)
    integers = np.empty(values.size, np.int32)
    np.rint(values, out=integers, casting="unsafe")
    np.subtract(values, integers, out=values, dtype=np.float32, casting="unsafe")
    return integers.view(np.uint32), sum_squares(values)


def round_and_wrap(values: Array, by: float) -> Array:
    """Scale the float64 `values`, which are overwritten, and round them to uint32 modulo 2^32."""
    np.rint(np.multiply(values, by, out=values), out=values)
    return values.astype(np.int64).astype(np.uint32)


def sum_squares(values: Array) -> float:
    """The sum of squares of fp32 values, in fp64 if fp32 would overflow."""
    squares = float(np.dot(values, values))
    if not math.isfinite(squares):
        wide = values.astype(np.float64)
        squares = float(np.dot(wide, wide))
    return squares


def sealed_schema(schema: Schema) -> Schema:
    """The schema of a sealed update: the model's tensors as integers, without frozen tensors."""
    return Schema.from_specs(
        TensorSpec(name=spec.name, dtype="I32", shape=spec.shape, kind="integer")
        for spec in schema.tensors
        if spec.kind != "frozen"
    )


def find_unsealable(schema: Schema) -> str | None:
    """An error text about the first tensor that no mask can hide, or None."""
    for spec in schema.tensors:
        if spec.kind not in ("parameter", "frozen"):
            what = "holds integers" if spec.kind == "integer" else "is a buffer without a bound"
            return f"tensor {spec.name!r} {what}; add it to exchange.exclude"
    return None


def mask_offsets(schema: Schema) -> dict[str, int]:
    """The first element of each tensor in a mask: a multiple of 4, the elements in an AES block."""
    found, reached = {}, 0
    for info in schema.layout():
        found[info.name] = reached
        reached += -(-info.count // 4) * 4
    return found
