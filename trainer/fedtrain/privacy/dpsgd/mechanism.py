"""The Gaussian mechanism: a sum of clipped gradients, and the noise that hides each of them.

A gradient that is not finite counts as zero. Failing instead would show the coordinator exactly
when a certain person was drawn, which no epsilon covers.
"""

import math
from collections.abc import Sequence

import numpy as np
import torch
from torch import Tensor
from torch.linalg import vector_norm

from fedtrain.models.tensor_names import as_real
from fedtrain.privacy.accounting import CLIP
from fedtrain.privacy.dpsgd.randomness import SecretStream

PIECE = 1 << 15
"""Most values that get their noise at once, so that the CPU's memory does not grow with a model."""

_BLOCK = 1 << 12


def create_sums(parameters: Sequence[Tensor]) -> list[Tensor]:
    """A contiguous tensor of zeros for each parameter, with at least 32 bits."""
    return [
        torch.zeros(p.shape, dtype=torch.promote_types(p.dtype, torch.float32), device=p.device)
        for p in parameters
    ]


def add_clipped(sums: Sequence[Tensor], gradients: Sequence[Tensor]) -> Tensor | int:
    """Add each record's gradient to `sums`, scaled down to a norm of at most CLIP.

    gradients: for each sum, a tensor of shape [records, *sum.shape]. Returns the number of
    records whose gradient is not finite.
    """
    pairs = [_flatten(total, part) for total, part in zip(sums, gradients, strict=True)]
    each = [_measure_rows(rows).to(sums[0].device) for _, rows in pairs]
    norms = each[0] if len(each) == 1 else vector_norm(torch.stack(each), dim=0)
    factors = _compute_factors(norms)
    not_finite: Tensor | int = 0
    if _has_exact_products(norms) and math.isfinite(norms.max()):
        parts = (torch.mv(rows.mT, factors.to(rows)) for _, rows in pairs)
    else:
        not_finite = (~norms.isfinite()).sum()
        # A factor of zero is not enough, because zero times NaN is NaN.
        column = factors.unsqueeze(1)
        parts = (rows.nan_to_num().mul_(column.to(rows)).sum(0) for _, rows in pairs)
    for (total, _), part in zip(pairs, parts, strict=True):
        total.add_(part.view(total.shape), alpha=CLIP)
    return not_finite


class VectorSum:
    """Like `add_clipped` for one record, with equally few operators for any number of tensors.

    The parameters must be contiguous float32 tensors on one device. The record's vector and the sum
    are allocated here and changed in place, so neither needs memory once somebody is drawn.
    """

    COPIES = 2
    """Its size, as a multiple of that of the parameters."""

    def __init__(self, parameters: Sequence[Tensor]) -> None:
        self._shapes = [parameter.shape for parameter in parameters]
        self._sizes = [parameter.numel() for parameter in parameters]
        self._total = parameters[0].new_zeros(sum(self._sizes))
        self._record = torch.zeros_like(self._total)

    def reset(self) -> list[Tensor]:
        """Set the sum to zero, and return a view of it for each parameter."""
        parts = torch.split(self._total.zero_(), self._sizes)
        return [part.view(shape) for part, shape in zip(parts, self._shapes, strict=True)]

    def add_clipped(self, gradients: Sequence[Tensor]) -> Tensor:
        """Add one record, with a tensor of shape [1, *shape] for each parameter. Returns 1 if its
        gradient is not finite, and otherwise 0."""
        parts = [part.view(size) for part, size in zip(gradients, self._sizes, strict=True)]
        record = torch.cat(parts, out=self._record)
        norms = _measure_rows(record.unsqueeze(0))
        self._total.add_(record.nan_to_num_().mul_(_compute_factors(norms)), alpha=CLIP)
        return (~norms.isfinite()).sum()


def _compute_factors(norms: Tensor) -> Tensor:
    """What scales each gradient to a norm of at most 1, or 0 if its norm is not finite."""
    return norms.clamp(min=CLIP).reciprocal_().nan_to_num_(0.0)


def _has_exact_products(tensor: Tensor) -> bool:
    """Whether a matrix product keeps all bits. Autocast and TF32 would round the sum so coarsely
    that one record could move it by several times the clipping norm."""
    precision = torch.backends.mkldnn.matmul.fp32_precision  # type: ignore[attr-defined]
    return tensor.is_cpu and precision in ("none", "ieee") and not torch.is_autocast_enabled("cpu")


def _flatten(total: Tensor, gradients: Tensor) -> tuple[Tensor, Tensor]:
    """A real view of `total`, and a row for each record in that view's order."""
    if gradients.dtype != total.dtype or gradients.requires_grad:
        gradients = gradients.detach().to(total.dtype)
    if total.is_complex():
        total, gradients = as_real(total), as_real(gradients.resolve_conj())
    elif total.ndim == 2 and not gradients.is_contiguous():  # that of a linear layer is transposed
        total, gradients = total.mT, gradients.mT
    return total, gradients.reshape(gradients.shape[0], -1)


def _measure_rows(rows: Tensor) -> Tensor:
    """The norm of each row, in blocks. The CPU adds squares one after the other, so in float32 it
    would underestimate the norm of millions of values, and clip too little."""
    whole = rows.shape[1] // _BLOCK * _BLOCK
    if whole:
        blocks = vector_norm(torch.unflatten(rows[:, :whole], 1, (-1, _BLOCK)), dim=2)
        rest = vector_norm(rows[:, whole:], dim=1)
        return (blocks.square().sum(1) + rest.square()).sqrt()  # type: ignore[no-any-return]
    return vector_norm(rows, dim=1)  # type: ignore[no-any-return]


def add_noise(total: Tensor, deviation: float, stream: SecretStream) -> None:
    """Add Gaussian noise in float64, and round to a grid of about a thousandth of its deviation.

    The rounding removes the low bits in which a floating-point sum shows what it was before the
    noise (Mironov 2012, "On significance of the least significant bits for differential privacy").
    """
    grid = 2.0 ** round(math.log2(deviation / 1000))
    values = as_real(total).view(-1)
    for at in range(0, values.numel(), PIECE):
        piece = values[at : at + PIECE]
        noisy = stream.draw_normal(piece.numel())
        noisy *= deviation
        noisy += piece.numpy(force=True)
        np.rint(np.multiply(noisy, 1 / grid, out=noisy), out=noisy)
        noisy += 0.0  # turns -0.0, whose sign would show on which side the sum was, into 0.0
        piece.copy_(torch.from_numpy(np.multiply(noisy, grid, out=noisy)))
