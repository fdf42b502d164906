"""Sums the products B·A of LoRA adapters in fp64, without any full matrix of outputs × inputs.

The sum W = Σ wᵢ Bᵢ Aᵢ is the product of two matrices: all wᵢBᵢ side by side, and all Aᵢ stacked.
After a thin QR decomposition of both matrices, a small matrix of at most (Σ rᵢ)² numbers has the
singular values of the sum W. The first r terms of a matrix's SVD are its best approximation of rank
r in the Frobenius norm (Eckart and Young 1936).
"""

import math
from collections.abc import Sequence
from typing import cast

import numpy as np

from fedtrain.files.layout import Array

Term = tuple[float, Array, Array]
"""A participant's weight and adapter: (weight, B of shape (out, r), A of shape (r, in))."""


def sum_products(
    terms: Sequence[Term], previous: Array
) -> tuple[Array, Array, tuple[float, float]]:
    """Sum the products B·A of `terms`; return new factors (B, A) = (U·S, Vᵀ) of the global rank.

    previous: the factor A of the current global model, (rank, in); the new factors have the same
    rank. Where a singular value is zero, B's column is zero, and A's row comes from `previous`, so
    that the gradient of B is not zero. In each new row of A, the number with the largest magnitude
    is positive.

    The third result equals `residual_norms` of the new factors, but comes from the singular values.
    Storing the factors in fp32 changes their relative error by about 1e-7 at most.
    """
    wide, tall = _stack_factors(terms)
    left, upper = np.linalg.qr(wide)
    right, lower = np.linalg.qr(tall.T)
    u, s, vt = np.linalg.svd(upper @ lower.T, full_matrices=False)
    least = s[:1].max(initial=0.0) * np.finfo(np.float64).eps * max(upper.shape[0], lower.shape[0])
    rank = len(previous)
    s = s[s > least]  # the others are rounding errors, which differ between machines
    kept = min(rank, len(s))
    b, a = np.zeros((len(wide), rank)), previous.astype(np.float64)
    b[:, :kept] = (left @ u[:, :kept]) * s[:kept]
    a[:kept] = vt[:kept] @ right.T
    # An SVD does not determine the signs of its vectors, so make the number of largest magnitude in
    # each row of A positive.
    signs = np.sign(np.take_along_axis(a, np.abs(a).argmax(axis=1)[:, None], axis=1))[:kept]
    a[:kept] *= signs
    b[:, :kept] *= signs.T
    return b, a, (math.hypot(*s[kept:]), math.hypot(*s))


def residual_norms(b: Array, a: Array, terms: Sequence[Term]) -> tuple[float, float]:
    """(‖b·a − W‖, ‖W‖) in the Frobenius norm, where W is the sum of the terms' products."""
    difference = _product_norm(*_stack_factors([(-1.0, b, a), *terms]))
    return difference, _product_norm(*_stack_factors(terms))


def relative_error(parts: Sequence[tuple[float, float]]) -> float:
    """The relative error ‖difference‖ / ‖W‖ over all LoRA adapters, from each adapter's two norms.

    A norm over all adapters is the root of the sum of the adapters' squared norms. If the exact sum
    W is zero, `relative_error` returns ‖difference‖.
    """
    difference = math.sqrt(sum(one * one for one, _ in parts))
    whole = math.sqrt(sum(one * one for _, one in parts))
    return difference / whole if whole else difference


def _stack_factors(terms: Sequence[Term]) -> tuple[Array, Array]:
    """Put the weighted factors B side by side, (out, Σ rᵢ), and stack the factors A, (Σ rᵢ, in)."""
    return (
        np.hstack([weight * b.astype(np.float64) for weight, b, _ in terms]),
        np.vstack([a.astype(np.float64) for _, _, a in terms]),
    )


def _product_norm(wide: Array, tall: Array) -> float:
    """The Frobenius norm of the product wide · tall, without computing the product."""
    # numpy's type hints do not know that mode="r" returns a single array.
    upper = cast("Array", np.linalg.qr(wide, mode="r"))
    lower = cast("Array", np.linalg.qr(tall.T, mode="r"))
    return float(np.linalg.norm(upper @ lower.T))
