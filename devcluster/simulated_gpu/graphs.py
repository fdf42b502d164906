"""CUDA graphs, which repeat the recorded kernels on the recorded addresses.

As on a real GPU, a capture changes no values, its memory comes from a pool of its own, and a replay
sees neither Python's variables nor tensors that have moved. What would wait for the GPU is refused.
"""

import itertools
from collections.abc import Callable
from typing import Any

import torch
from torch.utils._pytree import tree_leaves, tree_map

_READ_VALUES = {"_local_scalar_dense", "equal", "nonzero", "masked_select", "_unique2", "bincount"}
_pools = itertools.count(1 << 32)
"""Far from the numbers of torch's own pools."""


class Graph:
    """Stands in for `torch.cuda.CUDAGraph`."""

    capturing: Graph | None = None

    def __init__(self) -> None:
        self._calls: list[tuple[Callable[..., Any], Any, Any, list[Any]]] = []
        self._overwritten: list[tuple[torch.Tensor, torch.Tensor]] = []
        self._device = torch.cuda.current_device()
        self._pool: tuple[int, int] | None = None

    def capture_begin(self, pool: tuple[int, int] | None = None, **_: Any) -> None:
        self._pool = pool or (0, next(_pools))
        torch._C._cuda_beginAllocateToPool(self._device, self._pool)
        Graph.capturing = self

    def capture_end(self) -> None:
        assert self._pool is not None, "the capture has begun"
        Graph.capturing = None
        torch._C._cuda_endAllocateToPool(self._device, self._pool)
        while self._overwritten:
            tensor, values = self._overwritten.pop()
            tensor.copy_(values)

    def replay(self) -> None:
        with torch.no_grad(), torch.autocast("cuda", enabled=False):
            for kernel, args, kwargs, results in self._calls:
                found = tree_leaves(kernel(*args, **kwargs))
                for result, values in zip(results, found, strict=True):
                    if isinstance(result, torch.Tensor) and result.data_ptr() != values.data_ptr():
                        result.copy_(values)

    def __del__(self) -> None:
        if self._pool is not None:
            torch._C._cuda_releasePool(self._device, self._pool)

    def record(
        self, kernel: Callable[..., Any], op: Any, args: Any, kwargs: Any, is_hollow: Any
    ) -> Any:
        """Run a kernel, because later shapes may need its result, and note how to undo that."""
        if _waits(op, args):
            raise RuntimeError(f"called a synchronizing CUDA operation: {op}")
        Graph.capturing = None  # A stand-in may call further kernels.
        try:
            names = [argument.name for argument in op._schema.arguments]
            given = dict(zip(names, args, strict=False)) | kwargs
            written = [given.get(one.name) for one in op._schema.arguments if one.is_write]
            for tensor in tree_leaves(written):
                if isinstance(tensor, torch.Tensor) and not is_hollow(tensor):
                    self._overwritten.append((_point_to(tensor), tensor.detach().cpu()))
            result = kernel(*args, **kwargs)
            args, kwargs, results = tree_map(_point_to, (args, kwargs, tree_leaves(result)))
            self._calls.append((kernel, args, kwargs, results))
            return result
        finally:
            Graph.capturing = self


def _waits(op: Any, args: Any) -> bool:
    """Whether the host must wait for values, or for their copy from its own memory."""
    tensors = [one for one in tree_leaves(args) if isinstance(one, torch.Tensor)]
    if op._opname == "copy_":
        return not all(one.is_cuda for one in tensors)
    if op._opname in ("index", "index_put_", "_index_put_impl_"):
        indices = [one for one in args[1] if one is not None]
        return any(one.dtype == torch.bool or not one.is_cuda for one in indices)
    return op._opname in _READ_VALUES or op == torch.ops.aten.repeat_interleave.Tensor


def _point_to(value: Any) -> Any:
    """A tensor with the same addresses, which does not keep that memory from being reused."""
    if not isinstance(value, torch.Tensor):
        return value
    if not value.is_cuda:
        return value.detach().clone()  # A kernel gets a number as a constant.
    storage = value.untyped_storage()
    borrowed = torch._C._construct_storage_from_data_pointer(
        storage.data_ptr(), value.device, storage.nbytes()
    )
    empty = torch.empty(0, dtype=value.dtype, device=value.device)
    return empty.set_(borrowed, value.storage_offset(), value.shape, value.stride())


def install() -> None:
    cuda: Any = torch.cuda
    cuda.CUDAGraph = Graph
    cuda.is_current_stream_capturing = lambda: Graph.capturing is not None
