"""Counts the arithmetic and the memory traffic of the operators that run on a GPU."""

import contextlib
import itertools
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves
from torch.utils.flop_counter import flop_registry


@dataclass(slots=True, kw_only=True)
class Counts:
    """Totals over all steps.

    Attributes:
        positions: the tokens that the model read, including padding.
        traffic: the bytes that operators other than products and attention read and wrote.
        forward: the calls of each kind of attention: varlen, causal or masked.
        backward: the backward calls of attention, which are fewer if activations are recomputed.
    """

    steps: int = 0
    positions: int = 0
    flops: int = 0
    attention_flops: int = 0
    traffic: int = 0
    peak: int = 0
    forward: dict[str, int] = field(default_factory=dict)
    backward: int = 0

    @contextlib.contextmanager
    def count_step(self) -> Iterator[None]:
        torch.cuda.reset_peak_memory_stats()
        with _Counter(self):
            yield
        self.steps += 1
        self.peak = max(self.peak, torch.cuda.max_memory_allocated())


class _Counter(TorchDispatchMode):
    def __init__(self, counts: Counts) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._counts = counts

    def __torch_dispatch__(self, op: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        counts, name, kwargs = self._counts, op._opname, kwargs or {}
        result = op(*args, **kwargs)
        tensors = [one for one in tree_leaves((args, kwargs, result)) if torch.is_tensor(one)]
        moves_nothing = op.is_view or "empty" in name or name == "_unsafe_view"
        if moves_nothing or not any(tensor.is_cuda for tensor in tensors):
            return result
        if "attention" in name or "varlen" in name:
            names = [argument.name for argument in op._schema.arguments]
            self._count_attention(name, dict(zip(names, args, strict=False)) | kwargs)
        elif formula := flop_registry.get(op._overloadpacket):
            counts.flops += formula(*filter(torch.is_tensor, args), out_val=result)
        elif name == "embedding":  # it reads only the rows that it writes
            counts.positions += args[1].numel()
            counts.traffic += 2 * result.nbytes
        else:  # an expanded tensor is larger than its storage
            counts.traffic += sum(min(t.nbytes, t.untyped_storage().nbytes()) for t in tensors)
        return result

    def _count_attention(self, name: str, call: Mapping[str, Any]) -> None:
        counts = self._counts
        kind, product = describe_attention(call)
        if "backward" in name:  # it computes the scores again, and then four gradients
            flops = 5 * product
            counts.backward += 1
        else:
            flops = 2 * product
            counts.forward[kind] = counts.forward.get(kind, 0) + 1
        counts.flops += flops
        counts.attention_flops += flops


def describe_attention(call: Mapping[str, Any]) -> tuple[str, int]:
    """The kind of a self-attention call, and the FLOPs of one product such as queries × keys.

    A kernel skips what is outside its sequences or its window, but not what a mask hides.
    """
    query, is_causal = call["query"], call.get("is_causal", False)
    if "cu_seq_q" in call:
        _, heads, size = query.shape
        left, right = call.get("window_size") or (-1, -1)
        spans = itertools.pairwise(call["cu_seq_q"].tolist())
        pairs = sum(count_pairs(end - start, left, right) for start, end in spans)
        return "varlen", 2 * heads * size * pairs
    rows, heads, width, size = query.shape
    pairs = rows * count_pairs(width, -1, 0 if is_causal else -1)
    return "causal" if is_causal else "masked", 2 * heads * size * pairs


def count_pairs(length: int, left: int, right: int) -> int:
    """The pairs of a query and a key within a window, whose sides are -1 if they are unlimited."""
    pairs = length * length
    for side in (left, right):
        if 0 <= side < length:
            pairs -= (length - side) * (length - side - 1) // 2
    return pairs
