"""Replaces torch's CUDA kernels by its CPU kernels, which work on the same memory.

In a hollow simulation, operators on large tensors run on the meta device instead, so their results
are allocated but never computed.
"""

import contextlib
import functools
import os
import warnings
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch
from torch._decomp import decomposition_table
from torch.distributed import distributed_c10d
from torch.utils._pytree import tree_leaves, tree_map

from . import varlen  # sitecustomize.py loads this folder under another name

LARGEST_COMPUTED = 4096
"""The most elements of a tensor of weights or activations that a hollow simulation computes."""

_LAUNCH_NO_KERNEL = {
    *("empty", "empty_strided", "resize_", "set_", "record_stream", "is_set_to"),
    *("as_strided", "view", "_reshape_alias", "unfold", "view_as_real", "view_as_complex"),
    "_fused_sdp_choice",
}
_INDEXING = {"index", "index_put_", "_index_put_impl_"}
_ACCEPT_CPU_TENSORS = {"copy_", "_foreach_copy_", *_INDEXING}
_libraries: list[torch.library.Library] = []
"""Keeps the replacements alive, because torch removes those of a collected library."""
_meta_results: dict[str, Any] = {}
"""By call. The meta device's kernels are slow, and every layer of a model makes the same calls."""


class _Mode:
    """Whether the simulation is hollow at the moment, and which attention kernels follow from it.

    The fused kernels of `scaled_dot_product_attention` can only be hollow, because just the plain
    one has CPU kernels. Otherwise they are off in C++, where that function chooses. Python still
    sees the switches as the program has set them, so `varlen_attn` finds FlashAttention enabled.
    """

    def __init__(self) -> None:
        self.hollow = os.environ.get("SIMULATED_GPU_HOLLOW") == "1"
        self._enabled = {"flash": True, "mem_efficient": True}
        self._setters = {name: getattr(torch._C, f"_set_sdp_use_{name}") for name in self._enabled}

    def install(self) -> None:
        for name in self._enabled:
            setattr(torch._C, f"_set_sdp_use_{name}", functools.partial(self._enable, name))
            setattr(
                torch._C, f"_get_{name}_sdp_enabled", functools.partial(self._enabled.get, name)
            )
        self.switch(hollow=self.hollow)

    def switch(self, *, hollow: bool) -> None:
        self.hollow = hollow
        for name, enabled in self._enabled.items():
            self._setters[name](enabled and hollow)

    def _enable(self, name: str, enabled: bool) -> None:
        self._enabled[name] = enabled
        self.switch(hollow=self.hollow)


_mode = _Mode()


@contextlib.contextmanager
def compute_everything() -> Iterator[None]:
    """Suspend hollowness in all threads, because autograd has one of its own."""
    before = _mode.hollow
    _mode.switch(hollow=False)
    try:
        yield
    finally:
        _mode.switch(hollow=before)


def install(package: str) -> None:
    """Replace the CUDA kernels of torch or bitsandbytes, which has just been imported."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "(?s).*Overriding a previously registered kernel")
        _replace_kernels("aten" if package == "torch" else package)
    if package != "torch":
        return
    if os.environ.get("SIMULATED_GPU_REAL_NCCL") != "1":
        _replace_nccl()
    torch.cuda._device_count_nvml = lambda: -1  # NVML would count the machine's real cards
    torch.backends.cudnn.enabled = False
    torch.backends.cuda.enable_cudnn_sdp(False)
    _mode.install()


def _replace_kernels(namespace: str) -> None:
    library: Any = torch.library.Library(namespace, "IMPL")  # type: ignore[no-untyped-call]
    _libraries.append(library)
    attention = varlen.Kernels(_alias, _is_hollow)
    own: dict[str, Callable[..., Any]] = {
        "aten::_flash_attention_forward": attention.forward,
        "aten::_flash_attention_backward": attention.backward,
    }
    registered = torch._C._dispatch_get_registrations_for_dispatch_key("CUDA")
    for full_name in {*registered, "aten::copy_"}:
        owner, _, overloaded = full_name.partition("::")
        name, _, overload = overloaded.partition(".")
        if owner == namespace and name not in _LAUNCH_NO_KERNEL:
            op = getattr(getattr(getattr(torch.ops, namespace), name), overload or "default")
            kernel = functools.partial(_run_on_host, op)
            if full_name in own:
                kernel = functools.partial(_call_by_name, own[full_name], op)
            library.impl(op, kernel, "CUDA", allow_override=True)


def _call_by_name(kernel: Callable[..., Any], op: Any, /, *args: Any, **kwargs: Any) -> Any:
    names = [argument.name for argument in op._schema.arguments]
    return kernel(**dict(zip(names, args, strict=False)), **kwargs)


def _replace_nccl() -> None:
    """Let Gloo stand in for both of torch's NCCL classes, of which torch still picks one."""
    c10d: Any = distributed_c10d

    class StandIn:
        Options = c10d.ProcessGroupNCCL.Options

        def __new__(cls, store: Any, rank: int, size: int, options: Any, *device: Any) -> Any:
            return c10d.ProcessGroupGloo(store, rank, size, timeout=options._timeout)

    c10d.ProcessGroupNCCL = c10d.ProcessGroupNCCL2 = StandIn
    c10d._get_split_source = lambda *_: None  # only a real NCCL group can be split into another


def _run_on_host(op: Any, /, *args: Any, **kwargs: Any) -> Any:
    """The CUDA kernel of every operator that has none of its own here."""
    name, schema = op._opname, op._schema
    tensors = [leaf for leaf in tree_leaves((args, kwargs)) if isinstance(leaf, torch.Tensor)]
    devices = {tensor.device for tensor in tensors if tensor.is_cuda or tensor.ndim}
    if len(devices) > 1 and name not in _ACCEPT_CPU_TENSORS:
        raise RuntimeError(f"Expected all tensors to be on the same device, but {op} got {devices}")
    device = next((tensor.device for tensor in tensors if tensor.is_cuda), None) or kwargs["device"]
    if name == "histc" and not args[0].is_floating_point():  # only CUDA counts integers
        return op(args[0].double(), *args[1:], **kwargs).to(args[0].dtype)
    # The fused attention of CUDA has no CPU kernel, however small its tensors are.
    is_fused = name.startswith("_scaled_dot_product")
    hollow = any(map(_is_hollow, tensors)) or (_mode.hollow and is_fused)
    if hollow and name == "masked_select":  # the meta device cannot tell the result's shape
        values, mask = torch.broadcast_tensors(*args)  # type: ignore[no-untyped-call]
        return values[mask]
    if hollow and name in _INDEXING:
        args = args[0], _resolve_masks(args[1]), *args[2:]
    elif hollow and name.endswith("_"):
        return args[0] if schema.returns else None
    if any(argument.name == "generator" for argument in schema.arguments):
        kwargs["generator"] = _derive_generator(kwargs.get("generator"), device)
    elif name == "native_dropout" and not hollow:  # it takes no generator, but uses the default one
        op = functools.partial(_run_with_generator, _derive_generator(None, device), op)
    elif name == "_fused_rms_norm_backward":  # it has no CPU kernel
        op = decomposition_table[op]
    outs = [kwargs[argument.name] for argument in schema.arguments if argument.is_out]
    call = _Call(device, outs, hollow=hollow)
    key = None
    if hollow and not schema.is_mutable and "generator" not in kwargs:
        key = repr((op, torch.get_default_dtype(), tree_map(_describe, (args, kwargs))))
    if key in _meta_results:
        return tree_map(call.to_device, _meta_results[key])
    result = op(*tree_map(call.to_host, args), **tree_map(call.to_host, kwargs))
    if key is not None:
        _meta_results[key] = result
    return tree_map(call.to_device, result)


def _describe(value: Any) -> Any:
    """All that the meta device sees of an argument."""
    return (value.shape, value.stride(), value.dtype) if isinstance(value, torch.Tensor) else value


class _Call:
    """Translates the arguments of one operator to the host, and its results back to the device."""

    def __init__(self, device: torch.device, outs: list[Any], *, hollow: bool) -> None:
        self._device, self._outs, self._hollow = device, outs, hollow
        self._arguments: dict[int, tuple[torch.Tensor, torch.Tensor]] = {}
        """Each tensor and its stand-in on the host, by the stand-in's id."""

    def to_host(self, value: Any) -> Any:
        if isinstance(value, torch.device):
            return torch.device("cpu")
        if not isinstance(value, torch.Tensor) or not (value.is_cuda or self._hollow):
            return value
        if self._hollow:
            host = _allocate_like(value, "meta")
        else:  # the kernel resizes an empty `out`, which an alias would not allow
            host = _alias(value) if value.numel() else _allocate_like(value, "cpu")
        self._arguments[id(host)] = value, host
        return host

    def to_device(self, host: Any) -> Any:
        if not isinstance(host, torch.Tensor):
            return host
        if id(host) in self._arguments:
            tensor, _ = self._arguments[id(host)]
            if tensor.numel() or not any(tensor is out for out in self._outs):
                return tensor
            tensor.resize_(host.shape)
        else:
            tensor = _allocate_like(host, self._device)
        if not self._hollow and not _is_hollow(tensor):
            _alias(tensor).copy_(host)
        elif not _is_hollow(tensor):
            _alias(tensor).zero_()
        return tensor


def _is_hollow(tensor: torch.Tensor) -> bool:
    """Token ids and masks are always computed, because shapes depend on them."""
    if not _mode.hollow or tensor.numel() <= LARGEST_COMPUTED:
        return False
    return tensor.is_floating_point() or tensor.dtype == torch.uint8  # weights in 4 bits


def _allocate_like(tensor: torch.Tensor, device: torch.device | str) -> torch.Tensor:
    return torch.empty_strided(tensor.shape, tensor.stride(), dtype=tensor.dtype, device=device)


def _alias(tensor: torch.Tensor) -> torch.Tensor:
    """A CPU tensor with the memory of a CUDA tensor."""
    storage = tensor.untyped_storage()
    host = torch._C._construct_storage_from_data_pointer(
        storage.data_ptr(), torch.device("cpu"), storage.nbytes()
    )
    empty = torch.empty(0, dtype=tensor.dtype, device="cpu")
    return empty.set_(host, tensor.storage_offset(), tensor.shape, tensor.stride())


def _resolve_masks(indices: Iterable[torch.Tensor | None]) -> list[torch.Tensor | None]:
    """Replace masks by positions, from which the meta device can tell the result's shape."""
    resolved: list[torch.Tensor | None] = []
    for index in indices:
        if index is not None and index.dtype == torch.bool:
            resolved += index.nonzero().unbind(1)
        else:
            resolved.append(index)
    return resolved


def _run_with_generator(generator: torch.Generator, op: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Run a CPU kernel as if `generator` were the default one, which stays as it is."""
    before = torch.get_rng_state()
    torch.set_rng_state(generator.get_state())
    try:
        return op(*args, **kwargs)
    finally:
        torch.set_rng_state(before)


def _derive_generator(generator: torch.Generator | None, device: torch.device) -> torch.Generator:
    """Advance a CUDA generator, and return a CPU generator that follows from its state."""
    generator = generator or torch.cuda.default_generators[device.index or 0]
    if generator.device.type != "cuda":
        raise RuntimeError("Expected a 'cuda' device type for generator but found 'cpu'")
    generator.set_offset(generator.get_offset() + 4)
    return torch.Generator().manual_seed(hash((generator.initial_seed(), generator.get_offset())))
