"""Decides which tensors of a torch module are exchanged, and finds the tensors that are tied.

`places` defines the tensors' names, and `sharding` reads and writes tensors in tiles. The module
keeps its dtype and device; only one tile at a time is copied to the host. `ModuleWeights` exchanges
complex tensors as pairs of real numbers.
"""

import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from fedtrain.errors import ContractError
from fedtrain.files.layout import Array, Tiles
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.models.places import Place, places, real
from fedtrain.models.sharding import held, is_sharded, local_of, placed, sum_over
from fedtrain.models.weights import Weights, tile_starts
from fedtrain.ranks.collective import Ranks, SingleRank
from fedtrain.steps.stephook import TensorCorrection

_DTYPES: Mapping[torch.dtype, str] = {
    torch.int64: "I64",
    torch.int32: "I32",
    torch.int16: "I16",
    torch.int8: "I8",
    torch.uint8: "U8",
    torch.bool: "BOOL",
}
_FLOATING: Mapping[torch.dtype, str] = {
    torch.float64: "F64",
    torch.float32: "F32",
    torch.float16: "F16",
    torch.bfloat16: "BF16",
}
_NAMES = {**_DTYPES, **_FLOATING}


class ModuleWeights:
    """The parameters and persistent buffers of a module, by their published names.

    left_out: the reason why a buffer cannot be exchanged, by the buffer's name; these buffers stay
    local.
    """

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
        self._parts: list[Any] = [part for part in module.modules() if _is_fully_sharded(part)]
        self._reshard()
        self._places: dict[str, Place] = {}
        self.left_out: dict[str, str] = {}
        for name, place in self._named(module):
            if name in self._places:
                raise _unsupported(
                    name, "is the name of two tensors, if the names of wrappers are left out"
                )
            _check(name, place.tensor)
            _give_own_memory(name, place)
            if (why := _unfit(place.tensor)) is None:
                self._places[name] = place
            elif place.is_parameter:
                raise _unsupported(name, f"{why}, and cannot be averaged")
            else:
                self.left_out[name] = why
        self._names: dict[str, str] = {}
        tied: dict[str, list[str]] = {}
        first: dict[tuple[object, ...], str] = {}
        for name, place in self._places.items():
            owner = first.setdefault(_memory(place.tensor), name)
            self._names[name] = owner
            tied.setdefault(owner, []).append(name)
        self.schema = Schema.of(_spec(names, self._places[owner]) for owner, names in tied.items())
        self._shapes = {spec.name: spec.shape for spec in self.schema.tensors}
        # During a computation, FSDP2 replaces a module's shards with whole tensors, so remember the
        # shards.
        self._shards = {n: t for n, p in self._places.items() if is_sharded(t := p.tensor)}
        self.sharded = bool(self._shards)
        together = ranks if self.sharded and ranks is not None else SingleRank()
        self._held = {owner: held(partial(self._travelling, owner), together) for owner in tied}

    def tensors(self) -> Mapping[str, Tensor]:
        return {spec.name: self._tensor(spec.name) for spec in self.schema.tensors}

    def names(self) -> Mapping[str, str]:
        return self._names

    def _named(self, module: nn.Module) -> Iterator[tuple[str, Place]]:
        """The module's tensors that may be exchanged, by their published names."""
        return places(module)

    def _tensor(self, name: str) -> Tensor:
        """The module's tensor `name`. Raises ContractError if the tensor's shape changed."""
        tensor = self._shards.get(name, self._places[name].tensor)
        if tensor is None or tuple(real(tensor).shape) != self._shapes[self._names[name]]:
            now = "removed" if tensor is None else f"changed to {list(tensor.shape)}"
            raise _unsupported(name, f"was {now} during the round; keep the model's tensors")
        return tensor

    def _travelling(self, name: str) -> Tensor:
        return real(self._tensor(name).detach())

    @torch.no_grad()
    def fill(self, name: str, tiles: Tiles) -> None:
        self._reshard()
        self._held[name].fill(tiles)

    def values(self, name: str) -> Iterator[tuple[int, Array]]:
        return self._held[name].values()

    def own(self, name: str) -> tuple[str, Iterator[tuple[int, Array]]]:
        flat = self._travelling(name).reshape(-1)
        return _NAMES[flat.dtype], (
            (start, _bits(flat[start:stop])) for start, stop in tile_starts(len(flat))
        )

    def deltas(self, name: str, base: Tiles, unit: int = 1) -> Iterator[tuple[int, Array]]:
        return self._held[name].deltas(base, unit)

    def proximal(
        self, mu: float, names: Collection[str] | None = None, around: Weights | None = None
    ) -> "TensorProximal":
        wanted = [
            (spec.name, tensor)
            for spec in self.schema.tensors
            if (tensor := self._tensor(spec.name)).requires_grad
            and (names is None or spec.name in names)
        ]
        parameters = [tensor for _, tensor in wanted]
        if around is None or not mu:
            return TensorProximal(parameters, mu)
        begin = [self._filled(name, around.values(name)) for name, _ in wanted]
        return TensorProximal(parameters, mu, begin)

    def _reshard(self) -> None:
        """Make FSDP2 drop the parameters that it gathered. After an evaluation the root module
        still has whole parameters, and would use them instead of the newly loaded shards."""
        for part in self._parts:
            part.reshard()

    def correction(
        self, strategy: str, proximal: "TensorProximal", drift: Iterable[tuple[str, Tiles]]
    ) -> TensorCorrection:
        tensors = [self._tensor(name) for name in self._places]
        parameters = [tensor for tensor in tensors if tensor.requires_grad]
        return TensorCorrection(strategy, parameters, proximal, self._drift(drift))

    def _drift(self, drift: Iterable[tuple[str, Tiles]]) -> list[tuple[Tensor, Tensor]]:
        """Pairs of a parameter and SCAFFOLD's correction c − c_i, sharded in the same way."""
        return [(self._tensor(name), self._filled(name, tiles)) for name, tiles in drift]

    @torch.no_grad()
    def _filled(self, name: str, tiles: Tiles) -> Tensor:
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
    the gradient of its own rows. begin: the global value w_t of each parameter; the default is the
    current value. elsewhere: whether hooks in the optimizer's step add the term's gradient, see
    `fedtrain.steps.stephook`; `term` is then zero.
    """

    def __init__(
        self, parameters: Iterable[Tensor], mu: float, begin: Iterable[Tensor] | None = None
    ) -> None:
        self.asked = False
        self.elsewhere = False
        self.mu = mu
        self._parameters = [parameter for parameter in parameters if parameter.requires_grad]
        if begin is None:
            begin = (parameter.detach().clone() for parameter in self._parameters)
        self._begin = list(begin) if mu else []

    def term(self) -> Tensor:
        self.asked = True
        device = self._parameters[0].device if self._parameters else None
        total: Tensor = torch.zeros((), device=device)
        sums: dict[Any, Tensor] = {}
        for parameter, begin in () if self.elsewhere else self._pairs():
            wide = torch.promote_types(parameter.dtype, torch.float32)
            way = real((local_of(parameter) - local_of(begin)).to(wide)).square().sum()
            if is_sharded(parameter):
                place = placed(parameter)
                sums[place] = sums[place] + way if place in sums else way
            else:
                total = total + way.to(device)
        for place, way in sums.items():
            total = total + sum_over(place, way).to(device)
        return total * (self.mu / 2)

    def pulls(self) -> Iterator[tuple[Tensor, Tensor]]:
        """(parameter, FedProx's gradient μ (w − w_t)) for each parameter; nothing if μ is zero."""
        for parameter, begin in self._pairs():
            yield parameter, (parameter.detach() - begin) * self.mu

    def _pairs(self) -> Iterator[tuple[Tensor, Tensor]]:
        for index, parameter in enumerate(self._parameters[: len(self._begin)]):
            if self._begin[index].device != parameter.device:
                self._begin[index] = self._begin[index].to(parameter.device)
            yield parameter, self._begin[index]

    def gradients(self) -> dict[str, Any]:
        sentence = "rnd.gradient_terms() is for arrays; pass a torch optimizer to rounds(...)"
        raise ContractError("ModelUnsupported", sentence)


def reshard(module: nn.Module) -> None:
    """Make FSDP2 put a module's shards back in place of the parameters that it gathered."""
    parts: Iterable[Any] = filter(_is_fully_sharded, module.modules())
    for part in parts:
        part.reshard()


def _is_fully_sharded(part: nn.Module) -> bool:
    fsdp = sys.modules.get("torch.distributed.fsdp")
    return fsdp is not None and isinstance(part, fsdp.FSDPModule)


def _memory(tensor: Any) -> tuple[object, ...]:
    """A key that is equal for tied tensors, which have the same elements of the same memory.

    All ranks must find the same tied tensors, so a DTensor's key is its id: a rank may hold no rows
    of the DTensor, and no memory.
    """
    if tensor.numel() == 0 or is_sharded(tensor):
        return (id(tensor),)
    return (tensor.device, tensor.data_ptr(), tensor.dtype, tensor.shape, tensor.stride())


def _spec(names: list[str], place: Place) -> TensorSpec:
    assert place.tensor is not None, "the caller has just found this tensor"
    tensor = real(place.tensor)
    floating = tensor.is_floating_point()
    return TensorSpec(
        name=names[0],
        dtype="F32" if floating else _DTYPES[tensor.dtype],
        shape=tuple(tensor.shape),
        kind=("parameter" if place.is_parameter else "buffer") if floating else "integer",
        aliases=tuple(names[1:]),
    )


def _check(name: str, tensor: Any) -> None:
    if nn.parameter.is_lazy(tensor):
        raise _unsupported(name, "is lazy; run one forward pass before rounds(...)")
    if tensor.device.type == "meta":
        raise _unsupported(name, "is on the meta device; materialise it before rounds(...)")
    if is_sharded(tensor) and any(one.is_partial() for one in tensor.placements):
        raise _unsupported(name, "is a DTensor of partial sums; give it another placement")


def _give_own_memory(name: str, place: Place) -> None:
    """Copy a buffer made by `expand`, whose elements share memory, so that `fill` can change it."""
    tensor = place.tensor
    if tensor is None or tensor.layout != torch.strided or is_sharded(tensor):
        return
    if any(
        step == 0 and size > 1 for step, size in zip(tensor.stride(), tensor.shape, strict=True)
    ):
        if place.is_parameter:
            raise _unsupported(name, "has elements that share memory; make it from a .clone()")
        place.holder[place.key] = tensor.clone(memory_format=torch.contiguous_format)


def _unfit(tensor: Any) -> str | None:
    """The reason why a tensor cannot be averaged, or None if it can be averaged."""
    if tensor.layout != torch.strided:
        return f"is {tensor.layout}"
    if real(tensor).dtype not in _NAMES:
        return f"is {tensor.dtype}"
    if isinstance(tensor, nn.Parameter) or is_sharded(tensor) or tensor.isfinite().all():
        return None
    return "holds infinite values or NaN"  # a causal mask's delta, -inf minus -inf, is NaN


def _unsupported(name: str, why: str) -> ContractError:
    subject = f"tensor {name!r}" if name else "the model"
    return ContractError("ModelUnsupported", f"rounds(model): {subject} {why}")


def _bits(tensor: Tensor) -> Array:
    if tensor.dtype == torch.bfloat16:
        return _numpy(tensor.view(torch.int16)).view(np.uint16)
    return _numpy(tensor)


def _numpy(tensor: Tensor) -> Array:
    array: Array = tensor.cpu().numpy()
    return array
