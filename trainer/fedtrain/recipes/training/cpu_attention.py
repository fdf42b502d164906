"""Causal attention for steps in bfloat16 on a CPU without AMX.

There, torch's fused kernel is no faster than in float32, whereas ordinary matrix products are
several times as fast. So this uses those, for one block of queries at a time. Like FlashAttention
(Dao et al. 2022), it computes the probabilities again in the backward pass instead of storing them.
"""

import math
import weakref
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd.function import once_differentiable
from transformers import AttentionInterface
from transformers.integrations.sdpa_attention import sdpa_attention_forward

from fedtrain import compat
from fedtrain.recipes.training.attention import find_unusual_option

_BLOCK = 128
"""The queries in a product. Their scores for the keys of a usual row fit into the CPU's cache."""
_LONGEST = 8192
"""The longest row for which blocks were measured to be faster, with at most a tenth more memory."""

_layers: weakref.WeakSet[nn.Module] = weakref.WeakSet()
"""Transformers has one attention function for all models, but only these layers use blocks."""


def use_blocks(model: nn.Module) -> None:
    """Let `model` train with `BlockAttention` wherever that applies, unless the CPU has AMX."""
    if compat.HAS_AMX.load()():
        return
    _layers.update(model.modules())
    AttentionInterface.register("sdpa", _attend)


def _attend(
    module: Any, query: Tensor, key: Tensor, value: Tensor, attention_mask: Any, **options: Any
) -> tuple[Tensor, None]:
    # Evaluations keep the fused kernel, so a pod that has trained scores as a new one does.
    is_step = module in _layers and module.training and torch.is_autocast_enabled("cpu")
    if not is_step or not _is_plain(module, query, key, attention_mask, options):
        return sdpa_attention_forward(module, query, key, value, attention_mask, **options)
    scale = options.get("scaling")
    if scale is None:
        scale = query.shape[3] ** -0.5
    inputs = (one.bfloat16() for one in (query, key, value))
    return BlockAttention.apply(*inputs, attention_mask, scale), None  # type: ignore[no-untyped-call, unused-ignore]


def _is_plain(
    module: Any, query: Tensor, key: Tensor, mask: Tensor | None, options: dict[str, Any]
) -> bool:
    """Whether each token takes a plain softmax over some of the tokens up to itself."""
    rows, _, tokens, _ = query.shape
    if tokens > _LONGEST or (len(key), key.shape[2]) != (rows, tokens):
        return False
    if find_unusual_option(options):
        return False
    if mask is None:
        is_causal = options.get("is_causal")
        return bool(getattr(module, "is_causal", False) if is_causal is None else is_causal)
    if mask.dtype != torch.bool or mask.shape[2:] != (tokens, tokens):
        return False
    seen = mask.view(torch.uint8)  # whose maximum is much faster than `any`
    return bool(seen.amax(dim=3).all()) and not seen.triu(1).max()


class BlockAttention(torch.autograd.Function):
    """softmax(scale · Q K') V over the keys that `mask` allows, or else over all up to the query.

    Takes (rows, heads, tokens, size) and returns (rows, tokens, heads, size), as the attention
    functions of Transformers do. Heads that share their keys also share each product.
    """

    @staticmethod
    def forward(
        context: Any, query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, scale: float
    ) -> Tensor:
        # A product rounds its scores to bfloat16, which is too coarse for the large ones that a
        # bias in the keys causes, as in Qwen2. The softmax ignores what all keys have in common.
        exact = key.float()
        key = ((exact - exact.mean(dim=2, keepdim=True)) * scale).bfloat16().contiguous()
        value = value.contiguous()
        context.save_for_backward(query, key, value, mask)
        context.scale = scale
        rows, heads, tokens, _ = query.shape
        output = value.new_empty(rows, tokens, heads, value.shape[3])
        for block, _, weights in _weigh_blocks(query, key, mask):
            attended = weights @ value[:, :, : block.stop]
            output[:, block] = _ungroup(attended, heads).transpose(1, 2)
        return output

    @staticmethod
    @once_differentiable
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor | None, ...]:
        query, key, value, mask = context.saved_tensors
        differentiate_softmax = compat.SOFTMAX_BACKWARD.get(torch)
        of_query = torch.empty_like(query)
        of_key = torch.zeros_like(key, dtype=torch.float32)
        of_value = torch.zeros_like(value, dtype=torch.float32)
        for block, queries, weights in _weigh_blocks(query, key, mask):
            seen = slice(block.stop)
            of_attended = _group(gradient[:, block].transpose(1, 2), key.shape[1])
            of_value[:, :, seen] += weights.mT @ of_attended
            of_weights = of_attended @ value[:, :, seen].mT
            of_scores = differentiate_softmax(of_weights, weights, -1, weights.dtype)
            of_query[:, :, block] = _ungroup(of_scores @ key[:, :, seen], query.shape[1])
            of_key[:, :, seen] += of_scores.mT @ queries
        return of_query, of_key.mul_(context.scale), of_value, None, None


def _weigh_blocks(
    query: Tensor, key: Tensor, mask: Tensor | None
) -> Iterator[tuple[slice, Tensor, Tensor]]:
    """Each block's positions, its grouped queries, and their softmax over the keys to its end."""
    _, heads, tokens, _ = query.shape
    for start in range(0, tokens, _BLOCK):
        end = min(start + _BLOCK, tokens)
        queries = _group(query[:, :, start:end], key.shape[1])
        scores = queries @ key[:, :, :end].mT
        by_head = _ungroup(scores, heads)
        if mask is None:
            by_head[..., start:] += scores.new_full((end - start, end - start), -math.inf).triu(1)
        else:
            by_head += torch.where(mask[:, :, start:end, :end], scores.new_zeros(()), -math.inf)
        yield slice(start, end), queries, scores.softmax(dim=3)


def _group(by_head: Tensor, groups: int) -> Tensor:
    """From (rows, heads, tokens, size) to (rows, groups, tokens of all heads in a group, size)."""
    return by_head.reshape(len(by_head), groups, -1, by_head.shape[3])


def _ungroup(grouped: Tensor, heads: int) -> Tensor:
    return grouped.view(len(grouped), heads, -1, grouped.shape[3])
