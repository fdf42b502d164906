"""FlashAttention for packed sequences, which `varlen_attn` calls and torch has only for CUDA.

The results come from a plain softmax for each sequence, in float32. The checks and the allocations
follow `mha_varlen_fwd` and `mha_varlen_bwd` in torch's flash_api.cpp. Tensors have the shape
(tokens, heads, head size), and the logsumexp has (heads, tokens).
"""

import dataclasses
import itertools
import math
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

_BLOCK = 128
"""The rows that the real backward pass adds to its buffers for each sequence."""


@dataclasses.dataclass(frozen=True, slots=True)
class _Pattern:
    """Which keys each query attends to."""

    sequences: list[tuple[slice, slice]]
    """The queries and the keys of each sequence."""
    left: int | None
    right: int | None
    scale: float

    def score(self, query: Tensor, key: Tensor) -> Tensor:
        """One sequence's scores. Its last query is aligned with its last key."""
        queries, keys = query.shape[1], key.shape[1]
        ahead = torch.arange(keys) - torch.arange(keys - queries, keys)[:, None]
        scores = query @ key.mT * self.scale
        if self.left is not None:
            scores.masked_fill_(ahead < -self.left, -math.inf)
        if self.right is not None:
            scores.masked_fill_(ahead > self.right, -math.inf)
        return scores


@dataclasses.dataclass(frozen=True, slots=True)
class Kernels:
    """The two CUDA kernels. Each takes the arguments of its operator by name."""

    alias: Callable[[Tensor], Tensor]
    """Returns a CPU tensor with the memory of a CUDA tensor."""
    is_hollow: Callable[[Tensor], bool]

    def forward(self, query: Tensor, key: Tensor, value: Tensor, **call: Any) -> tuple[Tensor, ...]:
        """`aten::_flash_attention_forward`."""
        pattern = self._check(query, key, value, call)
        tokens, heads, _ = query.shape
        out = torch.empty_like(query)
        logsumexp = query.new_empty((heads, tokens), dtype=torch.float32)
        if self._prepare([query, key, value], [out, logsumexp]):
            for rows, columns in pattern.sequences:
                q = self._read(query, rows, heads)
                k, v = self._read(key, columns, heads), self._read(value, columns, heads)
                scores = pattern.score(q, k)
                total = scores.logsumexp(-1)
                total[total == -math.inf] = math.inf  # a query without keys gets zeros
                self._write(out, rows, (scores - total[..., None]).exp() @ v)
                self.alias(logsumexp)[:, rows] = total
        state, unused = (query.new_empty(shape, dtype=torch.uint64) for shape in ((2,), ()))
        return out, logsumexp, state, unused, query.new_empty(0)

    def backward(
        self, query: Tensor, key: Tensor, value: Tensor, **call: Any
    ) -> tuple[Tensor, ...]:
        """`aten::_flash_attention_backward`, which relies on the forward pass's results."""
        pattern = self._check(query, key, value, call)
        grad_out, out = call["grad_out"].contiguous(), call["out"].contiguous()
        for tensor in (grad_out, out):
            _require(tensor.dtype == query.dtype, "query, out and dout must have the same dtype")
            _require(tensor.shape == query.shape, "query, out and dout must have the same shape")
        grad_query, grad_key, grad_value = map(torch.empty_like, (query, key, value))
        buffers = _allocate_buffers(query, key, len(pattern.sequences))
        heads = query.shape[1]
        if self._prepare([query, key, value], [grad_query, grad_key, grad_value]):
            for rows, columns in pattern.sequences:
                q, o, grad = (self._read(one, rows, heads) for one in (query, out, grad_out))
                k, v = self._read(key, columns, heads), self._read(value, columns, heads)
                total = self.alias(call["logsumexp"])[:, rows, None]
                weights = (pattern.score(q, k) - total).exp()
                grad_scores = weights * (grad @ v.mT - (grad * o).sum(-1, keepdim=True))
                self._write(grad_query, rows, grad_scores @ k * pattern.scale)
                self._write(grad_key, columns, grad_scores.mT @ q * pattern.scale)
                self._write(grad_value, columns, weights.mT @ grad)
        del buffers
        return grad_query, grad_key, grad_value

    def _check(self, query: Tensor, key: Tensor, value: Tensor, call: dict[str, Any]) -> _Pattern:
        """Refuse what the real kernels refuse, and what they would silently get wrong."""
        extras = ("seqused_k", "alibi_slopes", "block_table")
        has_extras = call["dropout_p"] or any(call.get(name) is not None for name in extras)
        if has_extras or call["cum_seq_q"] is None or call["cum_seq_k"] is None:
            raise NotImplementedError(
                "the simulated FlashAttention needs cu_seq, and has no dropout, ALiBi or KV cache"
            )
        _check_tensors(query, key, value)
        rows = self._split(query, call["cum_seq_q"], call["max_q"], "q")
        columns = self._split(key, call["cum_seq_k"], call["max_k"], "k")
        _require(len(rows) == len(columns), "cu_seqlens_q and cu_seqlens_k must have one shape")
        window = call.get("window_size_left"), call.get("window_size_right")
        left, right = (None if size is None or size < 0 else size for size in window)
        scale = call.get("scale")
        return _Pattern(
            sequences=list(zip(rows, columns, strict=True)),
            left=left,
            right=0 if call["is_causal"] else right,
            scale=query.shape[-1] ** -0.5 if scale is None else scale,
        )

    def _split(self, tensor: Tensor, bounds: Tensor, longest: int, side: str) -> list[slice]:
        name = f"cu_seqlens_{side}"
        _require(bounds.dtype == torch.int32, f"{name} must have dtype int32")
        _require(bounds.device == tensor.device, f"{name} must be on CUDA")
        _require(bounds.ndim == 1 and bounds.is_contiguous(), f"{name} must be contiguous")
        _require(len(bounds) > 1, "batch size must be positive")
        spans = list(itertools.pairwise(self.alias(bounds).tolist()))
        # The real kernel checks neither of these. It reads other memory, or skips some tokens.
        for start, end in spans:
            _require(0 <= start <= end <= len(tensor), f"{name} must rise within the tokens")
            _require(end - start <= longest, f"max_{side} is {longest}, not {end - start} or more")
        return [slice(start, end) for start, end in spans]

    def _prepare(self, inputs: list[Tensor], results: list[Tensor]) -> bool:
        """Initialize the results, and return whether they have to be computed.

        The real kernel never writes the tokens outside all sequences, so they are NaN here.
        """
        hollow = any(map(self.is_hollow, inputs))
        for result in results:
            if not self.is_hollow(result):
                self.alias(result).fill_(0 if hollow else math.nan)
        return not hollow

    def _read(self, tensor: Tensor, tokens: slice, heads: int) -> Tensor:
        """A sequence as (heads, tokens, size), with each shared head repeated for its group."""
        sequence = self.alias(tensor)[tokens].float().transpose(0, 1)
        return sequence.repeat_interleave(heads // len(sequence), dim=0)

    def _write(self, tensor: Tensor, tokens: slice, sequence: Tensor) -> None:
        """The reverse of `_read`, which sums over each group."""
        groups = sequence.unflatten(0, (tensor.shape[1], -1))  # type: ignore[no-untyped-call]
        self.alias(tensor)[tokens] = groups.sum(1).transpose(0, 1)


def _check_tensors(query: Tensor, key: Tensor, value: Tensor) -> None:
    _require(query.is_cuda, "query must be on CUDA")
    major, _ = torch.cuda.get_device_capability(query.device)
    _require(major >= 8, "FlashAttention only supports Ampere GPUs or newer.")
    is_half = query.dtype in (torch.float16, torch.bfloat16)
    _require(is_half, "FlashAttention only support fp16 and bf16 data type")
    for tensor in (query, key, value):
        _require(tensor.dtype == query.dtype, "query, key and value must have the same dtype")
        _require(tensor.device == query.device, "query, key and value must be on the same device")
        _require(tensor.ndim == 3, "query, key and value must have three dimensions")
        _require(tensor.stride(-1) == 1, "Input tensor must have contiguous last dimension")
    _, heads, size = query.shape
    _require(size <= 256, "FlashAttention only supports head dimension at most 256")
    _require(size % 8 == 0, "head_size must be a multiple of 8")
    _require(heads % key.shape[1] == 0, "Number of heads in key/value must divide those in query")
    _require(key.shape[2] == size, "query and key must have the same head size")
    _require(value.shape == key.shape, "key and value must have the same shape")


def _allocate_buffers(query: Tensor, key: Tensor, sequences: int) -> list[Tensor]:
    """The temporary memory of the real backward pass."""
    tokens, heads, size = query.shape
    rows, step = tokens + _BLOCK * sequences, 32 if size <= 128 else 64
    shapes = [(heads, rows), (rows, heads, math.ceil(size / step) * step)]
    buffers = [query.new_empty(shape, dtype=torch.float32) for shape in shapes]
    if key.shape[1] != heads:  # the gradients of keys and values, before each group is summed
        buffers += [key.new_empty((len(key), heads, size)) for _ in range(2)]
    return buffers


def _require(condition: bool, message: str) -> None:
    if not condition:
        raise RuntimeError(message)
