"""The `Weights` of a torch module: which of its tensors are exchanged, and which are tied.

The module keeps its dtype and device, and only one tile at a time is copied to the host. Complex
tensors are exchanged as pairs of real numbers.
"""

import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from fedtrain.distributed.collective import Ranks, SingleRank
from fedtrain.errors import ContractError
from fedtrain.files.layout import Array, Tiles
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.models import sharding
from fedtrain.models.sharding import is_sharded, to_local, to_numpy
from fedtrain.models.tensor_names import TensorSlot, as_real, named_slots
from fedtrain.models.weights import Weights, tile_ranges
from fedtrain.optim.step_hook import TensorCorrection

_DTYPES: Mapping[torch.dtype, str] = {
    torch.float64: "F64",
    torch.float32: "F32",
    torch.float16: "F16",
    torch.bfloat16: "BF16",
    torch.int64: "I64",
    torch.int32: "I32",
    torch.int16: "I16",
    torch.int8: "I8",
    torch.uint8: "U8",
    torch.bool: "BOOL",
}


class ModuleWeights:
    """The parameters and persistent buffers of a module, by their published names."""

    rank: int | None = None
    scaling: Mapping[str, float] = MappingProxyType({})
    experts: str | None = None

    def __init__(self, module: nn.Module, ranks: Ranks | None = None) -> None:
        """ranks: the participant's ranks; needed if the module is sharded."""
        if any(type(part).__name__ == "FullyShardedDataParallel" for part in module.modules()):
            raise _unsupported(
                "",
                "is wrapped in FullyShardedDataParallel (FSDP1), which fedtrain cannot read; "
                "use torch.distributed.fsdp.fully_shard (FSDP2)",
            )
        self._fsdp_modules = _find_fsdp_modules(module)
        self._reshard()
        self._slots: dict[str, TensorSlot] = {}
        self.skipped_buffers: dict[str, str] = {}
        for name, slot in self._named_slots(module):
            if name in self._slots:
                raise _unsupported(
                    name, "is the name of two tensors, if the names of wrappers are left out"
                )
            _check_materialized(name, slot.tensor)
            _unshare_memory(name, slot)
            if (why := _find_problem(slot.tensor)) is None:
                self._slots[name] = slot
            elif slot.is_parameter:
                raise _unsupported(name, f"{why}, and cannot be averaged")
            else:
                self.skipped_buffers[name] = why
        self._names: dict[str, str] = {}
        tied: dict[str, list[str]] = {}
        first: dict[tuple[object, ...], str] = {}
        for name, slot in self._slots.items():
            owner = first.setdefault(_storage_key(slot.tensor), name)
            self._names[name] = owner
            tied.setdefault(owner, []).append(name)
        self.schema = Schema.from_specs(
            _spec(names, self._slots[owner]) for owner, names in tied.items()
        )
        self._shapes = {spec.name: spec.shape for spec in self.schema.tensors}
        # During a computation, FSDP2 replaces a module's shards with whole tensors, so remember the
        # shards.
        self._shards = {n: t for n, p in self._slots.items() if is_sharded(t := p.tensor)}
        self.sharded = bool(self._shards)
        self._owners = ranks if self.sharded and ranks is not None else SingleRank()

    def tensors(self) -> Mapping[str, Tensor]:
        return {spec.name: self._tensor(spec.name) for spec in self.schema.tensors}

    def names(self) -> Mapping[str, str]:
        return self._names

    def _named_slots(self, module: nn.Module) -> Iterator[tuple[str, TensorSlot]]:
        """The module's tensors that may be exchanged, by their published names."""
        return named_slots(module)

    def _tensor(self, name: str) -> Tensor:
        """The module's tensor `name`. Raises ContractError if the tensor's shape changed."""
        tensor = self._shards.get(name, self._slots[name].tensor)
        if tensor is None or tuple(as_real(tensor).shape) != self._shapes[self._names[name]]:
            now = "removed" if tensor is None else f"changed to {list(tensor.shape)}"
            raise _unsupported(name, f"was {now} during the round; keep the model's tensors")
        return tensor

    def _real_tensor(self, name: str) -> Tensor:
        return as_real(self._tensor(name).detach())

    def _access(self, name: str) -> sharding.TensorAccessor:
        """An accessor for one use, because a tensor may move to other memory at any time: by
        `to`, by `load_state_dict(assign=True)`, or when FSDP2 pads a shard."""
        if name in self._shards:
            self._reshard()
            self._shards[name] = self._slots[name].tensor
        return sharding.create_accessor(self._real_tensor(name), self._owners)

    @torch.no_grad()
    def fill(self, name: str, tiles: Tiles) -> None:
        self._access(name).fill(tiles)

    def values(self, name: str) -> Iterator[tuple[int, Array]]:
        return self._access(name).values()

    def raw_values(self, name: str) -> tuple[str, Iterator[tuple[int, Array]]]:
        flat = self._real_tensor(name).reshape(-1)
        return _DTYPES[flat.dtype], (
            (start, to_raw_numpy(flat[start:stop])) for start, stop in tile_ranges(len(flat))
        )

    def deltas(self, name: str, base: Tiles, unit: int = 1) -> Iterator[tuple[int, Array]]:
        return self._access(name).deltas(base, unit)

    def proximal(
        self, mu: float, names: Collection[str] | None = None, around: Weights | None = None
    ) -> TensorProximal:
        wanted = [
            (spec.name, tensor)
            for spec in self.schema.tensors
            if (tensor := self._tensor(spec.name)).requires_grad
            and (names is None or spec.name in names)
        ]
        parameters = [tensor for _, tensor in wanted]
        if around is None or not mu:
            return TensorProximal(parameters, mu)
        anchors = [self._from_tiles(name, around.values(name)) for name, _ in wanted]
        return TensorProximal(parameters, mu, anchors)

    def _reshard(self) -> None:
        """Make FSDP2 drop the parameters that it gathered. After an evaluation the root module
        still has whole parameters, and would use them instead of the newly loaded shards."""
        for part in self._fsdp_modules:
            part.reshard()

    def correction(
        self, strategy: str, proximal: TensorProximal, drift: Iterable[tuple[str, Tiles]]
    ) -> TensorCorrection:
        tensors = [self._tensor(name) for name in self._slots]
        parameters = [tensor for tensor in tensors if tensor.requires_grad]
        control = [(self._tensor(name), self._from_tiles(name, tiles)) for name, tiles in drift]
        return TensorCorrection(strategy, parameters, proximal, control)

    @torch.no_grad()
    def _from_tiles(self, name: str, tiles: Tiles) -> Tensor:
        """A new tensor like `name`, filled from `tiles`; `name` itself briefly holds the values."""
        tensor = self._tensor(name).detach()
        kept = tensor.clone()
        self.fill(name, tiles)
        other = tensor.clone()
        tensor.copy_(kept)
        return other


class TensorProximal:
    """FedProx's term for a module, over the parameters that were trainable when the round began.

    The copies of the global model w_t follow the parameters to another device, and are sharded like
    the parameters. For a sharded module `term` is collective: every rank gets the whole value, and
    the gradient of its own rows. anchors: each parameter's global value w_t, by default its current
    one. in_step_hook: whether an optimizer hook adds the gradient instead, so that `term` is zero.
    """

    def __init__(
        self, parameters: Iterable[Tensor], mu: float, anchors: Iterable[Tensor] | None = None
    ) -> None:
        self.used = False
        self.in_step_hook = False
        self.mu = mu
        self._parameters = [parameter for parameter in parameters if parameter.requires_grad]
        if anchors is None:
            anchors = (parameter.detach().clone() for parameter in self._parameters)
        self._anchors = list(anchors) if mu else []

    def term(self) -> Tensor:
        self.used = True
        device = self._parameters[0].device if self._parameters else None
        total: Tensor = torch.zeros((), device=device)
        sums: dict[Any, Tensor] = {}
        for parameter, anchor in () if self.in_step_hook else self._pairs():
            wide = torch.promote_types(parameter.dtype, torch.float32)
            squares = as_real((to_local(parameter) - to_local(anchor)).to(wide)).square().sum()
            if is_sharded(parameter):
                placement = sharding.get_placement(parameter)
                sums[placement] = sums[placement] + squares if placement in sums else squares
            else:
                total = total + squares.to(device)
        for placement, squares in sums.items():
            total = total + sharding.sum_over_shards(placement, squares).to(device)
        return total * (self.mu / 2)

    def gradient_terms(self) -> Iterator[tuple[Tensor, Tensor]]:
        """(parameter, FedProx's gradient μ (w − w_t)) for each parameter; nothing if μ is zero."""
        for parameter, anchor in self._pairs():
            yield parameter, (parameter.detach() - anchor) * self.mu

    def _pairs(self) -> Iterator[tuple[Tensor, Tensor]]:
        for index, parameter in enumerate(self._parameters[: len(self._anchors)]):
            if self._anchors[index].device != parameter.device:
                self._anchors[index] = self._anchors[index].to(parameter.device)
            yield parameter, self._anchors[index]

    def gradients(self) -> dict[str, Any]:
        message = "rnd.gradient_terms() is for arrays; pass a torch optimizer to rounds(...)"
        raise ContractError("ModelUnsupported", message)


def reshard(module: nn.Module) -> None:
    """Make FSDP2 put a module's shards back in place of the parameters that it gathered."""
    for part in _find_fsdp_modules(module):
        part.reshard()


def _find_fsdp_modules(module: nn.Module) -> list[Any]:
    fsdp = sys.modules.get("torch.distributed.fsdp")
    return [part for part in module.modules() if fsdp and isinstance(part, fsdp.FSDPModule)]


def _storage_key(tensor: Any) -> tuple[object, ...]:
    """A key that is equal for tied tensors, which have the same elements of the same memory.

    All ranks must find the same tied tensors, so a DTensor's key is its id: a rank may hold no rows
    of the DTensor, and no memory.
    """
    if tensor.numel() == 0 or is_sharded(tensor):
        return (id(tensor),)
    return (tensor.device, tensor.data_ptr(), tensor.dtype, tensor.shape, tensor.stride())


def _spec(names: list[str], slot: TensorSlot) -> TensorSpec:
    assert slot.tensor is not None, "the caller has just found this tensor"
    tensor = as_real(slot.tensor)
    floating = tensor.is_floating_point()
    return TensorSpec(
        name=names[0],
        dtype="F32" if floating else _DTYPES[tensor.dtype],
        shape=tuple(tensor.shape),
        kind=("parameter" if slot.is_parameter else "buffer") if floating else "integer",
        aliases=tuple(names[1:]),
    )


def _check_materialized(name: str, tensor: Any) -> None:
    if nn.parameter.is_lazy(tensor):
        raise _unsupported(name, "is lazy; run one forward pass before rounds(...)")
    if tensor.device.type == "meta":
        raise _unsupported(name, "is on the meta device; materialize it before rounds(...)")
    if is_sharded(tensor) and any(one.is_partial() for one in tensor.placements):
        raise _unsupported(name, "is a DTensor of partial sums; give it another placement")


def _unshare_memory(name: str, slot: TensorSlot) -> None:
    """Copy a buffer made by `expand`, whose elements share memory, so that `fill` can change it."""
    tensor = slot.tensor
    if tensor is None or tensor.layout != torch.strided or is_sharded(tensor):
        return
    if any(
        step == 0 and size > 1 for step, size in zip(tensor.stride(), tensor.shape, strict=True)
    ):
        if slot.is_parameter:
            raise _unsupported(name, "has elements that share memory; make it from a .clone()")
        slot.holder[slot.key] = tensor.clone(memory_format=torch.contiguous_format)


def _find_problem(tensor: Any) -> str | None:
    """The reason why a tensor cannot be averaged, or None if it can be averaged."""
    if tensor.layout != torch.strided:
        return f"is {tensor.layout}"
    if as_real(tensor).dtype not in _DTYPES:
        return f"is {tensor.dtype}"
    if isinstance(tensor, nn.Parameter) or is_sharded(tensor) or tensor.isfinite().all():
        return None
    return "holds infinite values or NaN"  # a causal mask's delta, -inf minus -inf, is NaN


def _unsupported(name: str, why: str) -> ContractError:
    subject = f"tensor {name!r}" if name else "the model"
    return ContractError("ModelUnsupported", f"rounds(model): {subject} {why}")


def to_raw_numpy(tensor: Tensor) -> Array:
    """A tensor as an array of its own dtype; bf16, which numpy lacks, as its bits in uint16."""
    if tensor.dtype == torch.bfloat16:
        return to_numpy(tensor.view(torch.int16)).view(np.uint16)
    return to_numpy(tensor)


def from_raw_numpy(array: Array) -> Tensor:
    """The inverse of `to_raw_numpy`."""
    if array.dtype == np.uint16:
        return torch.from_numpy(array.view(np.int16)).view(torch.bfloat16)
    return torch.from_numpy(array)
