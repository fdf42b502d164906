"""The Gaussian mechanism: a sum of clipped gradients, and the noise that hides each of them.

A gradient that is not finite counts as zero. Failing instead would show the coordinator exactly
when a certain person was drawn, which no epsilon covers.
"""

import math
from collections.abc import Sequence

import torch
from torch import Tensor

from fedtrain.models.tensor_names import as_real
from fedtrain.privacy.accounting import CLIP
from fedtrain.privacy.randomness import SecretStream

PIECE = 1 << 16
"""Most values that get their noise at once, so that the CPU's memory does not grow with a model."""

_BLOCK = 1 << 12


def create_sums(parameters: Sequence[Tensor]) -> list[Tensor]:
    """A contiguous tensor of zeros for each parameter, with at least 32 bits."""
    return [
        torch.zeros(p.shape, dtype=torch.promote_types(p.dtype, torch.float32), device=p.device)
        for p in parameters
    ]


def add_clipped(sums: Sequence[Tensor], gradients: Sequence[Tensor]) -> None:
    """Add each record's gradient to `sums`, scaled down to a norm of at most CLIP.

    gradients: for each sum, a tensor of shape [records, *sum.shape].
    """
    totals = [as_real(total).view(-1) for total in sums]
    rows = [
        as_real(part.to(total.dtype).resolve_conj()).reshape(len(part), -1)
        for total, part in zip(sums, gradients, strict=True)
    ]
    parts = [_measure_blocks(part).to(sums[0].device) for part in rows]
    norms = torch.linalg.vector_norm(torch.cat(parts, dim=1), dim=1)
    is_finite = norms.isfinite()
    factors = torch.where(is_finite, CLIP / norms.clamp(min=CLIP), 0)
    # A factor of zero is not enough, because zero times NaN is NaN. A GPU would have to wait for
    # the answer, so it always replaces them.
    is_clean = norms.device.type == "cpu" and bool(is_finite.all())
    for total, part in zip(totals, rows, strict=True):
        total.addmv_((part if is_clean else part.nan_to_num()).t(), factors.to(total))


def _measure_blocks(rows: Tensor) -> Tensor:
    """The norms of blocks of each row. The CPU adds squares one after the other, so in float32 it
    would underestimate the norm of millions of values, and clip too little."""
    whole = rows.shape[1] // _BLOCK * _BLOCK
    rest: Tensor = torch.linalg.vector_norm(rows[:, whole:], dim=1, keepdim=True)
    if not whole:
        return rest
    blocks = torch.linalg.vector_norm(torch.unflatten(rows[:, :whole], 1, (-1, _BLOCK)), dim=2)
    return torch.cat([blocks, rest], dim=1).square().sum(1, keepdim=True).sqrt()


def add_noise(total: Tensor, deviation: float, stream: SecretStream) -> None:
    """Add Gaussian noise in float64, and round to a grid of about a thousandth of its deviation.

    The rounding removes the low bits in which a floating-point sum shows what it was before the
    noise (Mironov 2012, "On significance of the least significant bits for differential privacy").
    """
    grid = 2.0 ** round(math.log2(deviation / 1000))
    for piece in torch.split(as_real(total).view(-1), PIECE):
        noisy = stream.draw_normal(len(piece)).mul_(deviation).add_(piece.cpu())
        # Adding zero turns -0.0 into 0.0, whose sign would show on which side the sum was.
        piece.copy_(noisy.div_(grid).round_().mul_(grid).add_(0.0).to(piece.dtype))
