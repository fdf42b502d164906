"""Counts the operators that run on a GPU, their arithmetic and bytes, and their roofline time."""

import contextlib
import functools
import itertools
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves
from torch.utils.flop_counter import flop_registry

# The roofline assumes these rates of an H100 in bfloat16, which are below its data sheet's.
PRODUCT_FLOPS, ATTENTION_FLOPS, BYTES_PER_SECOND = 650e12, 350e12, 2.8e12
SHORTEST_KERNEL = 2e-6
"""In seconds."""


@dataclass(slots=True, kw_only=True)
class Counts:
    """Totals over all steps.

    Attributes:
        positions: the tokens that the model read, including padding.
        operators: those that touch a GPU's memory, so no views. A `_foreach` operator counts once.
        traffic: the bytes that they read and wrote.
        other_traffic: the part of those bytes that is outside products and attention.
        roofline: in seconds, if each operator takes as long as its arithmetic or its bytes need,
            whichever is slower, and the GPU never waits for Python.
        forward: the calls of each kind of attention: varlen, causal or masked.
        backward: the backward calls of attention, which are fewer if activations are recomputed.
    """

    steps: int = 0
    positions: int = 0
    operators: int = 0
    flops: int = 0
    attention_flops: int = 0
    traffic: int = 0
    other_traffic: int = 0
    roofline: float = 0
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
        read = [value for key, value in kwargs.items() if key != "out"]  # `out` is the result
        tensors = [one for one in tree_leaves((args, read, result)) if torch.is_tensor(one)]
        moves_nothing = op.is_view or "empty" in name or name in ("_unsafe_view", "record_stream")
        if moves_nothing or not any(tensor.is_cuda for tensor in tensors):
            return result
        # An expanded tensor is larger than its storage.
        size = sum(min(tensor.nbytes, tensor.untyped_storage().nbytes()) for tensor in tensors)
        flops, rate = 0, PRODUCT_FLOPS
        if "attention" in name or "varlen" in name:
            names = [argument.name for argument in op._schema.arguments]
            flops = self._count_attention(name, dict(zip(names, args, strict=False)) | kwargs)
            rate = ATTENTION_FLOPS
        elif formula := _find_formula(name):
            flops = formula(*filter(torch.is_tensor, args), out_val=result)
        elif name == "embedding":  # it reads only the rows that it writes
            counts.positions += args[1].numel()
            size = 2 * result.nbytes
        counts.operators += 1
        counts.flops += flops
        counts.traffic += size
        if not flops:
            counts.other_traffic += size
        counts.roofline += max(flops / rate, size / BYTES_PER_SECOND, SHORTEST_KERNEL)
        return result

    def _count_attention(self, name: str, call: Mapping[str, Any]) -> int:
        """Note the call, and return its FLOPs."""
        counts = self._counts
        kind, product = describe_attention(call)
        if "backward" in name:  # it computes the scores again, and then four gradients
            flops = 5 * product
            counts.backward += 1
        else:
            flops = 2 * product
            counts.forward[kind] = counts.forward.get(kind, 0) + 1
        counts.attention_flops += flops
        return flops


@functools.cache
def _find_formula(name: str) -> Any:
    """torch's formula for an operator's FLOPs. It lists none in place, such as `addmm_`."""
    return flop_registry.get(getattr(torch.ops.aten, name.removesuffix("_"), None))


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
